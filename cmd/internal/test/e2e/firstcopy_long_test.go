//go:build long

//test:part mirror

package e2e_test

import (
	"crypto/rand"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/verify"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// TestFirstCopy leaves old records out of a first copy, and limits its speed.
func TestFirstCopy(t *testing.T) {
	runLives(t, "first", 80*time.Second, []life{
		{"time", (*lifeCase).beginsAtATime},
		{"end", (*lifeCase).beginsAtTheEnd},
		{"limit", (*lifeCase).holdsToALimit},
	})
}

func beginAt(side *e2e.Side, at string) {
	side.ReplaceConfig("    metadata_refresh:", "      begin_at: "+at+"\n    metadata_refresh:")
}

// history creates a topic with one batch of four records, which are a minute apart.
func (c *lifeCase) history(name, policy string, from time.Time) {
	c.t.Helper()
	require.NoError(c.t, content.CreateTopic(c.ctx, c.src, c.topic(name), 1, map[string]string{"cleanup.policy": policy}))
	batch := content.BatchOf(oracle.Gzip, from.UnixMilli(), time.Minute.Milliseconds(), "a=0", "b=1", "c=2", "d=3")
	_, err := content.Produce(c.ctx, c.src, c.topic(name), 0, batch)
	require.NoError(c.t, err)
}

// shows waits until b shows the log start given, and from there on the source's records.
func (c *lifeCase) shows(name string, start int64) {
	c.t.Helper()
	topic := c.topic(name)
	c.b.WaitState(c.ctx, topic, 1, "MIRRORING")
	want, err := oracle.Dump(c.ctx, c.src, topic, 0, oracle.ReadCommitted)
	require.NoError(c.t, err)
	for len(want) > 0 && want[0].Offset < start {
		want = want[1:]
	}
	var got []oracle.Rec
	until(c.ctx, c.t, "the records of "+topic, func() bool {
		got, err = oracle.Dump(c.ctx, c.b.Bootstrap(), topic, 0, oracle.ReadCommitted)
		return err == nil && len(got) >= len(want)
	})
	require.Empty(c.t, oracle.Diff(want, got), topic)
	first, err := oracle.ListOffset(c.ctx, c.b.Bootstrap(), topic, 0, oracle.ReadCommitted, oracle.Earliest)
	require.NoError(c.t, err)
	require.Equal(c.t, start, first.Offset, topic)
}

func (c *lifeCase) statusSays(text string) {
	c.t.Helper()
	until(c.ctx, c.t, "a status with "+text, func() bool {
		_, body, _ := c.b.Get(c.ctx, "/v1/verdict")
		return strings.Contains(body, text)
	})
	out, _ := c.b.CLI(c.ctx, "status")
	c.t.Log(out)
}

func (c *lifeCase) beginsAtATime() {
	old := time.Now().Add(-time.Hour).Truncate(time.Second)
	c.history("inside", "delete", old)
	c.history("idle", "delete", old.Add(-time.Hour))
	c.history("table", "compact", old)
	c.declare(c.b, c.src)
	beginAt(c.b, old.Add(90*time.Second).Format(time.RFC3339))
	c.b.Up()
	c.shows("inside", 2)
	c.shows("idle", 3)
	c.shows("table", 0)
	c.statusSays("topics.begin_at")

	c.b.Stop()
	c.history("later", "delete", old)
	c.write(c.src, "idle", 0, "4")
	c.b.Up()
	c.shows("later", 0)
	c.shows("idle", 3)
	report, err := verify.Run(c.ctx, verify.Options{
		Source: []kgo.Opt{kgo.SeedBrokers(c.src)}, Destination: []kgo.Opt{kgo.SeedBrokers(c.b.Bootstrap())},
		Topics: []string{c.topic("inside"), c.topic("idle")}, CaughtUp: true,
	})
	require.NoError(c.t, err)
	require.EqualValues(c.t, 4, report.Records)
	for _, p := range report.Partitions {
		require.Nil(c.t, p.Difference)
		require.Contains(c.t, strings.Join(p.Notes, "\n"), "topics.begin_at has left out")
	}

	c.b.Verb(c.ctx, nil, "failover", "--mirror", c.mirror, "--all")
	c.b.WaitState(c.ctx, c.topic("inside"), 1, "STOPPED")
	require.EqualValues(c.t, 4, c.write(c.b.Bootstrap(), "inside", 0, "4"))
}

func (c *lifeCase) beginsAtTheEnd() {
	c.history("plain", "delete", time.Now().Add(-time.Hour))
	c.history("marker", "delete", time.Now().Add(-time.Hour))
	commitOne(c.ctx, c.t, c.src, c.topic("marker"))
	require.NoError(c.t, content.WaitDecided(c.ctx, c.src, c.topic("marker"), 0))
	require.NoError(c.t, content.CreateTopic(c.ctx, c.src, c.topic("empty"), 1, nil))
	commitOffset(c.ctx, c.t, c.src, "slow", c.topic("plain"), 1, -1)
	c.b.AddFront(c.mirror)
	c.declare(c.a, c.b.Bootstrap())
	c.declare(c.b, c.a.Bootstrap(), c.a.SourceAdmin(), "groups: {interval: 1s}")
	beginAt(c.a, "end") // a failback must ignore it
	beginAt(c.b, "end")
	c.a.Up()
	c.b.Up()
	c.shows("plain", 3)
	c.shows("marker", 5)
	c.shows("empty", 0)

	c.b.WaitGroup(c.ctx, c.topic("plain"), "slow", "before_begin", 3)
	out, code := c.b.TrySwitch(c.ctx)
	require.NotZero(c.t, code)
	require.Contains(c.t, out, "slow")
	commitOffset(c.ctx, c.t, c.src, "slow", c.topic("plain"), 4, -1)
	c.b.Switch(c.ctx)

	front := c.b.Front()
	require.EqualValues(c.t, 4, c.write(front, "plain", 0, "4"))
	require.EqualValues(c.t, 5, c.write(front, "plain", 0, "5"))
	require.EqualValues(c.t, 6, c.write(front, "marker", 0, "6"))
	c.create(front, "new", 1, "first")
	c.write(front, "new", 0, "second")
	c.a.WaitState(c.ctx, c.topic("new"), 1, "MIRRORING")
	c.b.Switch(c.ctx, "--back")
	c.holds(front, "plain", 0, "0", "1", "2", "3", "4", "5")
	c.holds(front, "new", 0, "first", "second")
	marked, err := oracle.Dump(c.ctx, front, c.topic("marker"), 0, oracle.ReadCommitted)
	require.NoError(c.t, err)
	require.Len(c.t, marked, 6)
	require.EqualValues(c.t, 6, c.write(front, "plain", 0, "6"))
	c.b.WaitState(c.ctx, c.topic("new"), 1, "MIRRORING")
	c.b.WaitState(c.ctx, c.topic("plain"), 1, "MIRRORING")
	require.Len(c.t, c.b.RequireSame(c.ctx, c.b.Bootstrap(), front, c.topic("new"), 0), 2)
}

// Each backlog needs longer than the test may take, unless the limit is lifted.
func (c *lifeCase) holdsToALimit() {
	const batches = 800
	backlog := func(name string) {
		require.NoError(c.t, content.CreateTopic(c.ctx, c.src, c.topic(name), 1, nil))
		cl := franzAt(c.t, c.src, kgo.ProducerBatchMaxBytes(16<<10))
		records := make([]*kgo.Record, batches)
		for i := range records {
			records[i] = &kgo.Record{Topic: c.topic(name), Value: make([]byte, 10<<10)}
			_, _ = rand.Read(records[i].Value)
		}
		require.NoError(c.t, cl.ProduceSync(c.ctx, records...).FirstErr())
	}
	behind := func(name string) {
		c.t.Helper()
		c.b.WaitState(c.ctx, c.topic(name), 1, "MIRRORING")
		c.statusSays("the mirror is at its limit")
		c.write(c.src, "live", 0, "more")
		c.b.RequireSame(c.ctx, c.b.Bootstrap(), c.src, c.topic("live"), 0)
		end, err := oracle.VisibleEnd(c.ctx, c.b.Bootstrap(), c.topic(name), 0)
		require.NoError(c.t, err)
		require.Less(c.t, end, int64(batches))
	}
	backlog("first")
	backlog("second")
	c.declare(c.b, c.src, "max_bytes_per_second: 64KiB")
	c.begin("live")
	behind("first")

	c.b.Verb(c.ctx, nil, "failover", "--topic", c.topic("first"))
	require.Len(c.t, c.b.RequireSame(c.ctx, c.b.Bootstrap(), c.src, c.topic("first"), 0), batches)
	behind("second")

	c.b.Verb(c.ctx, nil, "set", "--mirror", c.mirror, "--max-bytes-per-second", "0")
	require.Len(c.t, c.b.RequireSame(c.ctx, c.b.Bootstrap(), c.src, c.topic("second"), 0), batches)

	c.b.Verb(c.ctx, nil, "set", "--mirror", c.mirror, "--max-bytes-per-second", "config")
	c.b.ReplaceConfig("64KiB", "64MiB")
	c.b.Reload()
	backlog("third")
	c.b.WaitState(c.ctx, c.topic("third"), 1, "MIRRORING")
	require.Len(c.t, c.b.RequireSame(c.ctx, c.b.Bootstrap(), c.src, c.topic("third"), 0), batches)
}
