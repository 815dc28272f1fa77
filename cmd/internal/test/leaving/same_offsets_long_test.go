//go:build long

//test:part detach

package leaving

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/detach"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// deadConn sends nothing once its process counts as killed.
type deadConn struct {
	net.Conn
	dead *atomic.Bool
}

func (c deadConn) Write(b []byte) (int, error) {
	if c.dead.Load() {
		return 0, errors.Join(net.ErrClosed, c.Close())
	}
	return c.Conn.Write(b)
}

// killAt runs a detach that dies just before a step, without a last word to the proxies. It returns when that has happened.
func (s *migration) killAt(ctx context.Context, step, topic string, ending *sync.WaitGroup) {
	var dead atomic.Bool
	life, kill := context.WithCancel(ctx)
	o := detach.Options{
		Destination: []kgo.Opt{kgo.SeedBrokers(s.broker), kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
			c, err := (&net.Dialer{}).DialContext(ctx, network, address)
			return deadConn{c, &dead}, err
		})},
		Progress: func(now string) {
			if strings.HasPrefix(now, step) {
				dead.Store(true)
				kill()
			}
		},
	}
	ended := make(chan error, 1)
	ending.Go(func() {
		defer kill()
		ended <- detach.With(life, o, func(ctx context.Context, d *detach.Session) error {
			reports, err := d.Check(ctx, topic)
			if err == nil {
				_, err = d.Detach(ctx, reports)
			}
			if err == nil {
				err = fmt.Errorf("its obstacles are %q", reports[0].Obstacles)
			}
			return err
		})
	})
	<-life.Done()
	if !dead.Load() {
		s.Fatalf("the command never came to %q: %v", step, <-ended)
	}
}

// The command dies before each of its steps. Clients go on when its hold has run out, and a second run finishes the work.
func TestALevellingIsKilled(t *testing.T) {
	steps := []string{
		"reading the ends", "levelling", "waiting until every", "reading the groups", "detaching", "committing", "letting the groups",
	}
	setup := fakeClusters(t, &binary)
	ctx, s, fleet := newFilledMigration(t, setup, "killed-.*", 2)
	var topics []string
	for n := range 2 * len(steps) {
		topics = append(topics, fmt.Sprint("killed-", n))
		s.createAt(ctx, topics[n], 1, 1000)
		s.openTransaction(ctx, s.source, topics[n], 0, 10)(kgo.TryCommit)
		s.openTransaction(ctx, s.source, topics[n], 10, 20)(kgo.TryCommit)
	}
	fleet[1].Launch()
	s.migrate(ctx, topics...)
	var writers, readers []*backgroundClient
	for _, topic := range topics {
		s.commit(ctx, topic+"-late", topic, 1005, 0)
		writers = append(writers, s.startProducer(ctx, s.proxy, topic, 100, 200*time.Millisecond, false))
		readers = append(readers, s.startConsumer(ctx, fleet[1].Bootstrap(), topic, topic))
	}
	s.awaitProgress(ctx, writers...)
	var ending sync.WaitGroup
	defer ending.Wait()
	for n, topic := range topics {
		s.killAt(ctx, steps[n%len(steps)], topic, &ending)
		if n >= len(steps) { // the operator is quick
			s.detach(ctx, 0, "--topic", topic)
		}
	}
	s.awaitTrouble(ctx, verdict.KindDetach, "interrupted")
	s.awaitProgress(ctx, slices.Concat(writers, readers)...)
	for n, topic := range topics {
		late := s.readAndCommit(ctx, s.proxy, topic+"-late", topic, n%2*3+1)
		require.False(t, s.detach(ctx, 0, "--topic", topic)[0].Unfinished)
		late = append(late, s.readAndCommit(ctx, s.broker, topic+"-late", topic, 10)...)
		require.Equal(t, valuesOf(s.dump(ctx, s.proxy, topic))[5:5+len(late)], late, topic)

		readers[n].stop()
		moved := s.startConsumer(ctx, s.broker, topic, topic)
		writers[n].stop()
		s.requireReadOnce(ctx, topic, readers[n], moved)
		s.requireAckedOffsets(ctx, topic, writers[n])
		moved.stop()
	}
}

// filing reads partition 0 of a topic from the offset in a file, and keeps that file current.
func (s *migration) filing(ctx context.Context, at, topic, file string) *backgroundClient {
	from := kgo.NoResetOffset().AtStart()
	if text, err := os.ReadFile(file); err == nil {
		offset, err := strconv.ParseInt(string(text), 10, 64)
		require.NoError(s, err)
		from = from.At(offset)
	}
	cl := s.client(at, kgo.ClientID("filing"), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.ConsumeResetOffset(kgo.NoResetOffset()),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: from}}))
	return s.startClient(ctx, cl, 100*time.Millisecond, func(turn context.Context) []*kgo.Record {
		fetches := cl.PollFetches(turn)
		if turn.Err() == nil {
			assert.NoError(s, fetches.Err(), topic)
		}
		recs := fetches.Records()
		if len(recs) > 0 {
			assert.NoError(s, os.WriteFile(file, strconv.AppendInt(nil, recs[len(recs)-1].Offset+1, 10), 0o600))
		}
		return recs
	})
}

// The whole of docs/migration.md, under applications that store offsets themselves.
func TestMigrationEndsWithoutLockstep(t *testing.T) {
	const plain, txn, start = "leave-plain", "leave-txn", 100_000_000
	setup := realClusters(t)
	setup.Front = true
	ctx, s, _ := newFilledMigration(t, setup, "leave-.*", 1)
	inputs, dir := []string{plain, txn}, t.TempDir()
	apps := map[string]foreign.App{
		"streams": {Framework: foreign.KafkaStreams, In: plain, Client: map[string]string{"default.dsl.store": "rocksDB"}},
		"connect": {
			Framework: foreign.Connect,
			In:        txn,
			Client:    map[string]string{"scheduled.rebalance.max.delay.ms": "0", "isolation.level": "read_committed"},
		},
		"flink": {Framework: foreign.Flink, In: txn},
		"spark": {Framework: foreign.Spark, In: txn},
	}
	for name, app := range apps {
		app.ID = "leave-" + name
		app.Out = "leave-" + name + "-out"
		app.Dir = t.TempDir()
		apps[name] = app
		require.NoError(t, content.CreateTopic(ctx, s.source, app.Out, 1, nil))
	}
	logOf := func(name string) string { text, _ := os.ReadFile(filepath.Join(dir, name)); return string(text) }
	launch := func(app foreign.App, at, name string) *testkafka.Process {
		p, err := app.Start(ctx, at, filepath.Join(dir, name))
		require.NoError(t, err)
		t.Cleanup(func() {
			_ = p.Kill()
			if t.Failed() {
				said := logOf(name)
				t.Logf("%s:\n%s", name, said[max(len(said)-6000, 0):])
			}
		})
		return p
	}
	writers, filers := map[string][]*backgroundClient{}, map[string][]*backgroundClient{}
	begin := func(at string, first int) {
		for _, topic := range inputs {
			writers[topic] = append(writers[topic], s.startProducer(ctx, at, topic, first, 200*time.Millisecond, topic == txn))
		}
	}
	file := func(at string) {
		for _, topic := range inputs {
			filers[topic] = append(filers[topic], s.filing(ctx, at, topic, filepath.Join(dir, topic)))
		}
	}
	last := func(of map[string][]*backgroundClient, topic string) *backgroundClient {
		return of[topic][len(of[topic])-1]
	}
	// flows waits until each application has put out all that has been written so far.
	flows := func(at string, names ...string) {
		t.Helper()
		for _, name := range names {
			written := handledValues(apps[name].In, writers[apps[name].In]...)
			await.Poll{Every: time.Second}.Until(ctx, t, name+" has caught up", func() bool {
				out, _ := oracle.Dump(ctx, at, apps[name].Out, 0, oracle.ReadCommitted)
				return len(written) > 0 && len(foreign.TallyOf(written, valuesOf(out)).Missing) == 0
			})
			t.Log(time.Now().Format(time.TimeOnly), name, "has put out", len(written))
		}
	}
	all := []string{"streams", "connect", "flink", "spark"}

	// The applications run on the old cluster, and Lockstep mirrors it.
	for _, topic := range inputs {
		s.createAt(ctx, topic, 1, start)
	}
	s.openTransaction(ctx, s.source, txn, 0, 1)(kgo.TryAbort)
	s.l.Reconfigure(func(to *e2e.Setup) { to.Include = inputs }) // the applications' topics are to be in use when they are found
	s.l.Launch()
	front := s.l.Front()
	await.Poll{Every: time.Second}.Until(ctx, t, "a fill is under way, and shows no error", func() bool {
		ps := s.l.Describe(ctx, plain)
		return strings.Count(s.l.Log(), "msg=filling") >= len(inputs) && len(ps) == 1 && ps[0].State == "LOG_ALIGNMENT" && ps[0].Error == ""
	})
	for _, topic := range inputs {
		s.l.WaitState(ctx, topic, 1, "MIRRORING")
	}
	begin(front, 1)
	file(front)
	old := map[string]*testkafka.Process{}
	for _, name := range all {
		old[name] = launch(apps[name], front, name)
	}
	s.awaitProgress(ctx, last(writers, plain), last(writers, txn))
	flows(front, all...)
	s.l.Reconfigure(func(to *e2e.Setup) { to.Include = []string{"leave-.*"} })
	s.l.Reload()
	for _, topic := range []string{"leave-streams-counts-changelog", "leave-streams-digits-repartition"} {
		s.l.WaitState(ctx, topic, 2, "MIRRORING")
	}

	// franz-go's transactional producer would have to abort over the switch, which is not the subject here.
	last(writers, txn).stop()
	s.l.Switch(ctx)
	writers[txn] = append(writers[txn], s.startProducer(ctx, front, txn, 100_001, 200*time.Millisecond, true))
	s.awaitProgress(ctx, last(writers, plain), last(writers, txn))
	flows(front, all...)
	sunk, err := apps["connect"].SinkLines()
	require.NoError(t, err)
	// Connect's sink writes at least once, so the switch's rebalance may have repeated records.
	repeated := foreign.TallyOf(handledValues(txn, writers[txn]...), sunk).Repeated

	for _, r := range s.detach(ctx, 0, "--regex", "leave-.*") {
		require.True(t, r.KeepsOffsets, r.Topic)
		assert.Equal(t, r.Topic == plain || r.Topic == apps["spark"].Out, slices.Max(r.SameFrom) == 0, r.Topic)
	}
	// Connect's workers compare their offsets in the config topic, so that needs a record.
	require.True(t, s.detach(ctx, 0, "--check", "--topic", "leave-connect-config")[0].Waits[0].NeedsRecord)
	worker := regexp.MustCompile(`clientId=connect-(127\.0\.0\.1:\d+)`).FindStringSubmatch(logOf("connect"))
	require.NotNil(t, worker)
	resume, err := http.NewRequestWithContext(ctx, http.MethodPut, "http://"+worker[1]+"/connectors/sink/resume", nil)
	require.NoError(t, err)
	resume.Close = true
	resumed, err := http.DefaultClient.Do(resume)
	require.NoError(t, err)
	require.NoError(t, resumed.Body.Close())
	require.Equal(t, http.StatusAccepted, resumed.StatusCode)
	await.Poll{Every: time.Second}.Until(ctx, t, "nothing waits whose offsets an application stores", func() bool {
		return !slices.ContainsFunc(s.detach(ctx, 0, "--check", "--regex", "leave-.*"), func(r *detach.Report) bool {
			return len(r.Waits) > 0 && r.Topic != "leave-connect-status" && r.Topic != "leave-connect-offset"
		})
	})
	stored := len(handledValues(plain, writers[plain]...))
	flows(front, all...)
	s.awaitTrouble(ctx, verdict.KindClients, `" at 127.0.0.1`)

	// Streams and Connect get their new instance before an old one ends. Flink and Spark have one job each.
	second := apps["streams"]
	second.Dir = t.TempDir()
	helper := launch(second, s.broker, "streams-second")
	launch(apps["connect"], s.broker, "connect-moved")
	members := func(group string, n int) {
		t.Helper()
		s.until(ctx, fmt.Sprint(group, " has ", n, " members"), func() bool {
			groups, _ := s.adm.DescribeGroups(ctx, group)
			return groups[group].State == "Stable" && len(groups[group].Members) == n
		})
	}
	members("leave-streams", 2)
	members("leave-connect", 4)
	flows(s.broker, "streams", "connect")
	for _, name := range all {
		require.NoError(t, old[name].Stop(2*time.Minute), name)
	}
	launch(apps["flink"], s.broker, "flink-moved")
	launch(apps["spark"], s.broker, "spark-moved")
	launch(apps["streams"], s.broker, "streams-moved")
	for _, topic := range inputs {
		last(writers, topic).stop()
		last(filers, topic).stop()
	}
	begin(s.broker, 200_001)
	file(s.broker)
	members("leave-streams", 2)
	require.NoError(t, helper.Stop(2*time.Minute))

	s.until(ctx, "no client is left", func() bool { return strings.HasPrefix(s.status(ctx).Text, "Detached: no client for ") })
	s.l.Stop()
	for _, topic := range inputs {
		s.awaitProgress(ctx, last(writers, topic), last(filers, topic))
		last(writers, topic).stop()
	}
	flows(s.broker, all...)

	for _, topic := range inputs {
		require.Equal(t, handledValues(topic, writers[topic]...), valuesOf(s.dump(ctx, s.broker, topic)), topic)
		s.requireReadOnce(ctx, topic, filers[topic]...)
	}
	require.EqualValues(t, start, s.dump(ctx, s.broker, plain)[0].Offset)
	for name, app := range apps {
		tally := foreign.TallyOf(handledValues(app.In, writers[app.In]...), valuesOf(s.dump(ctx, s.broker, app.Out)))
		if name == "connect" && slices.Equal(tally.Repeated, repeated) {
			tally.Repeated = nil
		}
		assert.Zero(t, tally, name)
	}
	for _, name := range []string{"streams", "streams-second", "streams-moved", "connect-moved", "flink-moved", "spark", "spark-moved"} {
		assert.NotRegexp(t, "DIED|RESTARTED|OffsetOutOfRange|out of range", logOf(name), name)
	}
	// The state directory has counted: the moved instance read only what the other one had added.
	restored := 0
	for _, found := range regexp.MustCompile(`streams RESTORED (\d+)`).FindAllStringSubmatch(logOf("streams-moved"), -1) {
		n, _ := strconv.Atoi(found[1])
		restored += n
	}
	total := len(handledValues(plain, writers[plain]...))
	t.Logf("Streams restored %d of %d records", restored, total)
	require.LessOrEqual(t, restored, total-stored)
}
