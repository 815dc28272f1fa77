//go:build long

//test:part mirror

package e2e_test

import (
	"context"
	"encoding/json"
	"errors"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// TestTopicLife deletes, creates and grows topics on both clusters, before and after a failover.
func TestTopicLife(t *testing.T) {
	runLives(t, "life", 40*time.Second, []life{
		{"source", (*lifeCase).deletedOnTheSource},
		{"here", (*lifeCase).copyDeletedHere},
		{"stop", (*lifeCase).plannedStop},
		{"after", (*lifeCase).afterAFailover},
		{"alone", (*lifeCase).switchAlone},
		{"switch", (*lifeCase).switchAndBack},
		{"early", (*lifeCase).deletedBeforeTheTakeOver},
	})
}

type life struct {
	name string
	run  func(*lifeCase)
}

// runLives runs each life as a mirror of its own, between the same two clusters.
func runLives(t *testing.T, instance string, limit time.Duration, lives []life) {
	src := testkafka.Start(t, testkafka.Options{Name: "source", Props: steady})
	dst := testkafka.Start(t, testkafka.Options{Name: "destination", Props: steady})
	for _, x := range lives {
		t.Run(x.name, func(t *testing.T) {
			x.run(&lifeCase{
				t:      t,
				ctx:    withTimeout(t, limit),
				mirror: x.name,
				src:    src.Bootstrap(),
				dst:    dst.Bootstrap(),
				a:      e2e.NewSide(t, &binary, e2e.WithoutFront, instance+"-a", src),
				b:      e2e.NewSide(t, &binary, e2e.WithoutFront, instance+"-b", dst),
			})
		})
	}
}

// lifeCase is a mirror into b of the topics whose names begin with the mirror's. Its methods take the rest of a name.
type lifeCase struct {
	t                *testing.T
	ctx              context.Context
	mirror, src, dst string
	a, b             *e2e.Side
}

func (c *lifeCase) topic(name string) string { return c.mirror + "-" + name }

func (c *lifeCase) declare(side *e2e.Side, from string, lines ...string) {
	side.AddMirror(c.mirror, from, []string{c.topic(".*")}, lines...)
}

// onlyAtFences makes deletions follow, and the periodic sync so rare that only a failover or a switch can carry a change.
func onlyAtFences(side *e2e.Side) {
	side.ReplaceConfig("    metadata_refresh: 500ms", "      delete_after: 1h\n    metadata_refresh: 1h")
}

// begin starts b with topics of one partition and the record "old".
func (c *lifeCase) begin(names ...string) {
	for _, name := range names {
		c.create(c.src, name, 1, "old")
	}
	c.b.Up()
	for _, name := range names {
		c.b.WaitState(c.ctx, c.topic(name), 1, "MIRRORING")
		c.b.RequireSame(c.ctx, c.b.Bootstrap(), c.src, c.topic(name), 0)
	}
}

func (c *lifeCase) admin(at string) *kadm.Client {
	cl, err := kgo.NewClient(kgo.SeedBrokers(at))
	require.NoError(c.t, err)
	c.t.Cleanup(cl.Close)
	return kadm.NewClient(cl)
}

// create writes value into the new topic's last partition.
func (c *lifeCase) create(at, name string, partitions int32, value string) {
	c.t.Helper()
	require.NoError(c.t, content.CreateTopic(c.ctx, at, c.topic(name), partitions, nil))
	require.Zero(c.t, c.write(at, name, partitions-1, value))
}

func (c *lifeCase) write(at, name string, partition int32, value string) int64 {
	c.t.Helper()
	offset, err := content.Produce(c.ctx, at, c.topic(name), partition, content.Batch(time.Now().UnixMilli(), "k", value))
	require.NoError(c.t, err)
	return offset
}

func (c *lifeCase) remove(at, name string) {
	c.t.Helper()
	_, err := c.admin(at).DeleteTopic(c.ctx, c.topic(name))
	require.NoError(c.t, err)
	until(c.ctx, c.t, "the deletion", func() bool { return !c.has(at, name) })
}

// grow writes "added" into the new last partition.
func (c *lifeCase) grow(at, name string, partitions int32) {
	c.t.Helper()
	grown, err := c.admin(at).UpdatePartitions(c.ctx, int(partitions), c.topic(name))
	require.NoError(c.t, errors.Join(err, grown.Error()))
	require.NoError(c.t, content.WaitLeader(c.ctx, at, c.topic(name), partitions-1, func(p oracle.Partition) bool { return p.Addr != "" }))
	require.Zero(c.t, c.write(at, name, partitions-1, "added"))
}

func (c *lifeCase) has(at, name string) bool {
	c.t.Helper()
	all, err := c.admin(at).ListTopics(c.ctx)
	require.NoError(c.t, err)
	return all.Has(c.topic(name))
}

// holds requires a partition's values, from offset 0 on.
func (c *lifeCase) holds(at, name string, partition int32, want ...string) {
	c.t.Helper()
	recs, err := oracle.Dump(c.ctx, at, c.topic(name), partition, oracle.ReadCommitted)
	require.NoError(c.t, err)
	var got []string
	for i, r := range recs {
		require.EqualValues(c.t, i, r.Offset)
		got = append(got, string(r.Value))
	}
	require.Equal(c.t, want, got, c.topic(name))
}

// ready waits until the mirror has n troubles about deleted topics and is ready but for those, and returns them.
func (c *lifeCase) ready(n int) (troubles []problem.Problem) {
	c.t.Helper()
	var body string
	defer func() { c.t.Log(body) }()
	until(c.ctx, c.t, "a ready mirror", func() bool {
		var v verdict.Result
		_, body, _ = c.b.Get(c.ctx, "/v1/verdict")
		if json.Unmarshal([]byte(body), &v) != nil {
			return false
		}
		troubles = slices.DeleteFunc(v.Troubles, func(t problem.Problem) bool {
			matters := t.Kind == verdict.KindTopicDeleted || t.Blocks
			return t.Mirror != c.mirror || !matters
		})
		count, state := 0, verdict.Ready
		for _, t := range troubles {
			if t.Kind != verdict.KindTopicDeleted {
				return false
			}
			count += t.Count
			if strings.Contains(t.Title, "created again") { // the new topic is not mirrored
				state = verdict.NotNow
			}
		}
		return count == n && slices.ContainsFunc(v.Mirrors, func(m verdict.Mirror) bool { return m.Name == c.mirror && m.State == state })
	})
	return troubles
}

// follow runs the first command in a text as it is printed.
func (c *lifeCase) follow(text string) {
	c.t.Helper()
	command := regexp.MustCompile("lockstep ([^`]+)").FindStringSubmatch(text)
	require.NotNil(c.t, command, text)
	_, code := c.b.CLI(c.ctx, strings.Fields(command[1])...)
	require.Zero(c.t, code)
}

func (c *lifeCase) deletedOnTheSource() {
	c.declare(c.b, c.src)
	c.begin("kept", "dropped", "again", "other")
	proxy := c.b.Bootstrap()

	c.remove(c.src, "kept")
	keep := c.ready(1)[0].Command.String()
	c.holds(proxy, "kept", 0, "old")
	c.follow(keep)
	require.EqualValues(c.t, 1, c.write(proxy, "kept", 0, "more"))
	c.ready(0)

	c.remove(c.src, "dropped")
	c.follow(c.ready(1)[0].Remedy)
	require.False(c.t, c.has(c.dst, "dropped"))
	c.ready(0)

	c.remove(c.src, "again")
	c.create(c.src, "again", 2, "new")
	until(c.ctx, c.t, "the new topic's warning", func() bool { return strings.Contains(c.ready(1)[0].Title, "created again") })
	c.holds(proxy, "again", 0, "old")
	c.follow(c.ready(1)[0].Remedy)
	c.b.WaitState(c.ctx, c.topic("again"), 2, "MIRRORING")
	require.Len(c.t, c.b.RequireSame(c.ctx, proxy, c.src, c.topic("again"), 1), 1)
	c.holds(proxy, "again", 0)
	c.ready(0)

	_, code := c.b.CLI(c.ctx, "delete", "--topic", c.topic("other"))
	require.NotZero(c.t, code, "the source still has that topic")
	c.holds(proxy, "other", 0, "old")
}

func (c *lifeCase) copyDeletedHere() {
	c.declare(c.b, c.src)
	c.begin("a", "z")
	c.remove(c.dst, "z")
	until(c.ctx, c.t, "a fresh copy", func() bool { return c.has(c.dst, "z") })
	c.b.WaitState(c.ctx, c.topic("z"), 1, "MIRRORING")
	require.Len(c.t, c.b.RequireSame(c.ctx, c.b.Bootstrap(), c.src, c.topic("z"), 0), 1)
	c.ready(0)

	// Without the source there is no fresh copy, and the failover says so.
	c.b.Stop()
	c.b.ReplaceConfig(c.src, c.a.Bootstrap()) // nothing listens there
	c.remove(c.dst, "z")
	c.b.Up()
	out, code := c.b.CLI(c.ctx, "stop", "--mirror", c.mirror, "--all", "--now", "--json")
	require.Zero(c.t, code)
	require.Contains(c.t, out, "its copy was deleted on the destination")
	require.EqualValues(c.t, 1, c.write(c.b.Bootstrap(), "a", 0, "more"))
	warns := func() bool {
		_, body, _ := c.b.Get(c.ctx, "/v1/verdict")
		return strings.Contains(body, "lockstep delete --topic "+c.topic("z"))
	}
	until(c.ctx, c.t, "the trouble", warns)
	c.follow("lockstep delete --topic " + c.topic("z"))
	until(c.ctx, c.t, "the trouble's end", func() bool { return !warns() })

	// A topic that was given up comes back only on request.
	c.b.Stop()
	c.b.ReplaceConfig(c.a.Bootstrap(), c.src)
	c.b.Up()
	var why string
	until(c.ctx, c.t, "the reason", func() bool {
		_, why, _ = c.b.Get(c.ctx, "/v1/topics?topic="+c.topic("z"))
		return strings.Contains(why, "destination_topic_deleted")
	})
	require.False(c.t, c.has(c.dst, "z"))
	c.follow(why)
	require.Len(c.t, c.b.RequireSame(c.ctx, c.b.Bootstrap(), c.src, c.topic("z"), 0), 1)
}

// change does one thing to each of the topics gone, again and grown, and creates the topic new.
func (c *lifeCase) change(at string) {
	c.t.Helper()
	c.remove(at, "gone")
	c.remove(at, "again")
	c.create(at, "again", 1, "new")
	c.create(at, "new", 1, "new")
	c.grow(at, "grown", 2)
}

func (c *lifeCase) changed(at string) {
	c.t.Helper()
	require.False(c.t, c.has(at, "gone"))
	for _, name := range []string{"again", "new"} {
		require.EqualValues(c.t, 1, c.write(at, name, 0, "more"))
		c.holds(at, name, 0, "new", "more")
	}
	require.EqualValues(c.t, 1, c.write(at, "grown", 1, "more"))
	c.holds(at, "grown", 1, "added", "more")
}

func (c *lifeCase) plannedStop() {
	c.declare(c.b, c.src)
	onlyAtFences(c.b)
	c.begin("gone", "again", "grown", "other")
	c.change(c.src)
	out, _ := c.b.CLI(c.ctx, "stop", "--mirror", c.mirror, "--all")
	require.NotContains(c.t, out, "Nothing is missing")
	proxy := c.b.Bootstrap()
	for _, name := range []string{"gone", "again"} { // no client has deleted them through a front
		require.Contains(c.t, out, c.topic(name))
		c.holds(proxy, name, 0, "old")
	}
	c.holds(proxy, "new", 0, "new")
	require.EqualValues(c.t, 1, c.write(proxy, "grown", 1, "more"))
}

func (c *lifeCase) afterAFailover() {
	c.declare(c.b, c.src)
	c.begin("grown", "proxy", "brokers", "late")
	proxy := c.b.Bootstrap()
	c.b.Verb(c.ctx, nil, "stop", "--mirror", c.mirror, "--all")
	c.grow(proxy, "grown", 3)

	c.remove(proxy, "proxy")
	c.create(proxy, "proxy", 1, "new")
	c.holds(proxy, "proxy", 0, "new")

	c.remove(c.dst, "brokers")
	c.create(c.dst, "brokers", 1, "new")
	require.EqualValues(c.t, 1, c.write(proxy, "brokers", 0, "more"))
	c.holds(proxy, "brokers", 0, "new", "more")

	// The added partitions fail back, and over again.
	grown := c.topic("grown")
	c.a.AddMirror(c.mirror, proxy, []string{grown})
	c.a.Up()
	c.a.WaitState(c.ctx, grown, 3, "MIRRORING")
	c.a.Verb(c.ctx, nil, "stop", "--topic", grown)
	require.EqualValues(c.t, 1, c.write(c.a.Bootstrap(), "grown", 2, "back"))
	c.b.Stop()
	c.b.ReplaceConfig(c.src, c.a.Bootstrap())
	c.b.Up()
	c.b.Verb(c.ctx, nil, "start", "--topic", grown)
	c.b.RequireSame(c.ctx, proxy, c.a.Bootstrap(), grown, 2)
	c.holds(proxy, "grown", 2, "added", "back")

	c.b.Verb(c.ctx, nil, "stop", "--topic", grown)
	c.b.Verb(c.ctx, nil, "delete", "--mirror", c.mirror)
	c.remove(proxy, "late")
	c.create(proxy, "late", 1, "new")
	c.holds(proxy, "late", 0, "new")
}

// Without topics.delete_after and without a peer, the gates name what a switch would bring back, in both directions.
func (c *lifeCase) switchAlone() {
	c.b.AddFront(c.mirror)
	c.declare(c.b, c.src)
	c.begin("gone", "again", "later")
	front := c.b.Front()
	c.remove(front, "gone")
	c.remove(front, "again")
	c.create(front, "again", 2, "new")
	until(c.ctx, c.t, "both warnings", func() bool { return len(c.ready(2)) == 2 })
	says := func(flags ...string) string {
		c.b.WaitSwitchable(c.ctx, flags...)
		out, _ := c.b.TrySwitch(c.ctx, append(flags, "--check", "--json")...)
		return out
	}
	out, code := c.b.TrySwitch(c.ctx, "--json")
	require.NotZero(c.t, code, "the new topic would stay behind")
	require.Contains(c.t, out, "topic alone-gone was deleted on the source")
	require.Contains(c.t, out, "topic alone-again was deleted and created again")
	out, code = c.b.TrySwitch(c.ctx, "--force")
	require.Zero(c.t, code, out)
	require.NotContains(c.t, out, "Nothing is missing")
	c.holds(front, "gone", 0, "old")

	c.remove(front, "later")
	require.Contains(c.t, says("--back"), "topic alone-later was deleted here")
	c.b.Switch(c.ctx, "--back")
	c.b.WaitState(c.ctx, c.topic("later"), 1, "MIRRORING")
	c.holds(c.b.Bootstrap(), "again", 0, "old")

	// The mirror can't start on the two topics again, and both choices still work.
	c.ready(2)
	c.follow("lockstep failover --topic " + c.topic("gone"))
	require.EqualValues(c.t, 1, c.write(c.b.Bootstrap(), "gone", 0, "more"))
	c.follow(c.ready(1)[0].Remedy)
	c.b.WaitState(c.ctx, c.topic("again"), 2, "MIRRORING")
	c.ready(0)
}

func (c *lifeCase) switchAndBack() {
	c.b.AddFront(c.mirror)
	c.declare(c.a, c.b.Bootstrap())
	c.declare(c.b, c.a.Bootstrap(), c.a.SourceAdmin())
	onlyAtFences(c.a)
	onlyAtFences(c.b)
	c.a.Up()
	c.begin("gone", "again", "grown")
	front := c.b.Front()
	c.change(front)
	c.b.Switch(c.ctx)
	c.changed(front)
	for _, name := range []string{"again", "new"} {
		c.a.WaitState(c.ctx, c.topic(name), 1, "MIRRORING")
	}
	c.a.WaitState(c.ctx, c.topic("grown"), 2, "MIRRORING")

	c.remove(front, "new")
	c.remove(front, "again")
	c.create(front, "again", 1, "third")
	c.grow(front, "grown", 3)
	c.b.Switch(c.ctx, "--back")
	require.False(c.t, c.has(front, "new"))
	c.holds(front, "again", 0, "third")
	require.EqualValues(c.t, 1, c.write(front, "grown", 2, "more"))
	c.b.WaitState(c.ctx, c.topic("grown"), 3, "MIRRORING")
	c.b.WaitState(c.ctx, c.topic("again"), 1, "MIRRORING")
	require.Len(c.t, c.b.RequireSame(c.ctx, c.b.Bootstrap(), front, c.topic("grown"), 2), 2)
	require.False(c.t, c.has(c.dst, "new"))
}

// Clients delete a topic that the way back has not taken over yet.
func (c *lifeCase) deletedBeforeTheTakeOver() {
	c.b.AddFront(c.mirror)
	c.a.AddMirror(c.mirror, c.b.Bootstrap(), []string{c.topic("stays")})
	c.declare(c.b, c.a.Bootstrap(), c.a.SourceAdmin())
	onlyAtFences(c.a)
	c.a.Up()
	c.begin("stays", "gone")
	c.b.Switch(c.ctx)
	c.remove(c.b.Front(), "gone")
	c.a.Stop()
	c.a.ReplaceConfig(c.topic("stays"), c.topic(".*"))
	c.a.Up()
	c.a.WaitState(c.ctx, c.topic("stays"), 1, "MIRRORING")
	require.True(c.t, c.has(c.src, "gone"), "the delay has not passed")
	c.b.Switch(c.ctx, "--back")
	require.False(c.t, c.has(c.b.Front(), "gone"))
}
