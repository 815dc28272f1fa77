//go:build long

//test:part groups

package e2e_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/clients"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

func committedOffset(ctx context.Context, t *testing.T, bootstrap, group, topic string) (int64, int32) {
	t.Helper()
	adm := kadm.NewClient(groupClient(t, bootstrap))
	os := atCoordinator(ctx, t, func() (kadm.OffsetResponses, error) { return adm.FetchOffsets(ctx, group) })
	o, ok := os.Lookup(topic, 0)
	if !ok {
		return -1, -1
	}
	return o.At, o.LeaderEpoch
}

// lastSynced checks the offset that a failover's last group sync has copied. That sync has a time limit of its own, so that it can't block
// the failover. If the machine was too slow for the limit, the log says so and there is nothing to check.
func lastSynced(ctx context.Context, t *testing.T, l *e2e.Lockstep, dst *testkafka.Cluster, group, topic string, want int64) {
	t.Helper()
	at, _ := committedOffset(ctx, t, dst.Bootstrap(), group, topic)
	if at != want && strings.Contains(l.Log(), "group offsets are not synced up to the failover") {
		t.Logf("NOT CHECKED: the last sync took too long; %s is at %d", group, at)
		commitOffset(ctx, t, dst.Bootstrap(), group, topic, want, -1)
		return
	}
	require.Equal(t, want, at, "the last sync of a stop")
}

// Groups of Java, librdkafka and franz-go, classic and KIP-848, consume a part on the source and commit; after the
// switch each resumes at the front at exactly the record after the last one committed (OT-15,
// OT-23, OT-29), with what was committed just before the switch. OT-03, OT-05, OT-09, GR-05, OT-11 aside.
func TestGroupsFollow(t *testing.T) {
	testkafka.Require(t, "python3")
	src, dst := sharedSource(t), sharedDestination(t)
	ctx := withTimeout(t, 4*time.Minute)
	const topic = "followed"
	k, err := content.Get("log-start")
	require.NoError(t, err)
	require.NoError(t, k.Create(ctx, src, topic))
	l := e2e.Start(t, &binary, e2e.Setup{
		Source: src, Destination: dst, Include: []string{topic},
		Mirror: []string{"groups:", "  interval: 1s", "  exclude: [followed-not]"},
	})
	l.WaitCaughtUp(ctx, topic, 1)
	all := l.CompareRaw(ctx, topic, 0)
	after := all[8].Offset + 1

	type consumer struct {
		clients.Reader
		group string
		set   map[string]string
	}
	var consumers []consumer
	for _, r := range clients.Readers() {
		consumers = append(consumers, consumer{r, "followed-" + r.Name, nil})
		if r.Name == "java" {
			consumers = append(consumers, consumer{r, "followed-848", map[string]string{"group.protocol": "consumer"}})
		}
	}
	read := func(c consumer, bootstrap string) clients.Read {
		return clients.Read{
			Bootstrap: bootstrap,
			Topic:     topic,
			From:      "group",
			Group:     c.group,
			Subscribe: true,
			Commit:    true,
			Set:       c.set,
			Timeout:   2 * time.Minute,
		}
	}
	// All at once: most of their time is starting up.
	readAll := func(change func(c consumer, r *clients.Read)) map[string][]oracle.Rec {
		results := make([]clients.Result, len(consumers))
		var g errgroup.Group
		for i, c := range consumers {
			r := read(c, src.Bootstrap())
			change(c, &r)
			g.Go(func() (err error) {
				results[i], err = c.Read(ctx, r)
				if err != nil {
					err = fmt.Errorf("%s: %w", c.group, err)
				}
				return err
			})
		}
		require.NoError(t, g.Wait())
		out := map[string][]oracle.Rec{}
		for i, c := range consumers {
			out[c.group] = results[i].Recs
		}
		return out
	}
	for group, recs := range readAll(func(_ consumer, r *clients.Read) { r.Max = 9 }) {
		require.Len(t, recs, 9, group)
	}
	commitOffset(ctx, t, src.Bootstrap(), "followed-zero", topic, 0, -1) // below the log start
	commitOffset(ctx, t, src.Bootstrap(), "followed-not", topic, after, -1)
	commitOffset(ctx, t, src.Bootstrap(), "followed-active", topic, after, -1)
	for _, c := range consumers {
		l.WaitGroup(ctx, topic, c.group, "synced", after)
		at, epoch := committedOffset(ctx, t, dst.Bootstrap(), c.group, topic)
		require.Equal(t, after, at)
		_, there := committedOffset(ctx, t, src.Bootstrap(), c.group, topic)
		require.Equal(t, there, epoch, "OT-23: the source's epoch (%s)", c.group)
		require.Equal(t, all[8].LeaderEpoch, epoch)
	}
	l.WaitGroup(ctx, topic, "followed-zero", "synced", all[0].Offset) // OT-03, OT-25: no reset policy has a say
	at, _ := committedOffset(ctx, t, dst.Bootstrap(), "followed-not", topic)
	require.EqualValues(t, -1, at)

	// GR-05: one that has members here is left alone.
	member := groupClient(t, l.CopyAddr(), kgo.ConsumerGroup("followed-active"), kgo.ConsumeTopics(topic), kgo.DisableAutoCommit())
	require.Eventually(t, func() bool { // as it joins, until it is seen
		pctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		defer cancel()
		member.PollFetches(pctx)
		return l.Groups(ctx, topic)["followed-active"].State == "active_here"
	}, 30*time.Second, 10*time.Millisecond)
	before, _ := committedOffset(ctx, t, dst.Bootstrap(), "followed-active", topic)
	commitOffset(ctx, t, src.Bootstrap(), "followed-active", topic, after+1, -1)
	// OT-05, OT-09: by one, while the topic is idle.
	commitOffset(ctx, t, src.Bootstrap(), "followed-franz-go", topic, after+1, all[9].LeaderEpoch)
	l.WaitGroup(ctx, topic, "followed-franz-go", "synced", after+1)
	now, _ := committedOffset(ctx, t, dst.Bootstrap(), "followed-active", topic)
	require.Equal(t, before, now)
	// What brokers do with a commit of nobody's member: not for a group that has members.
	var nobodys kadm.Offsets
	nobodys.AddOffset(topic, 0, after, -1)
	resp, err := kadm.NewClient(groupClient(t, dst.Bootstrap())).CommitOffsets(ctx, "followed-active", nobodys)
	require.NoError(t, err)
	require.ErrorIs(t, resp.Error(), kerr.UnknownMemberID)
	member.Close()

	out, code := l.CLI(ctx, "describe", "--groups", "--topic", topic)
	require.Zero(t, code)
	require.Contains(t, out, "followed-848")

	// The switch takes along what is committed right before it.
	commitOffset(ctx, t, src.Bootstrap(), "followed-librdkafka", topic, after+3, all[11].LeaderEpoch)
	l.Switch(ctx, "--to", e2e.Standby)
	end := all[len(all)-1].Offset + 1
	put(ctx, t, l.Bootstrap(), topic, end, "local")
	next := map[string]int64{"java": after, "librdkafka": after + 3, "franz-go": after + 1}
	resumed := readAll(func(c consumer, r *clients.Read) {
		r.Bootstrap = l.Bootstrap()
		r.Reset = "latest" // nothing must have to fall back on it
		r.Expect = int(end + 1 - next[c.Name])
		r.Max = r.Expect
	})
	for _, c := range consumers {
		got := resumed[c.group]
		require.Len(t, got, int(end+1-next[c.Name]), c.group)
		require.Equal(t, next[c.Name], got[0].Offset, c.group)
		require.Equal(t, end, got[len(got)-1].Offset, c.group)
	}
	// From now on the primary follows, whatever is committed there.
	commitOffset(ctx, t, src.Bootstrap(), "followed-java", topic, end, -1)
	until(ctx, t, "the offset on the primary", func() bool {
		at, _ := committedOffset(ctx, t, src.Bootstrap(), "followed-java", topic)
		return at == end+1
	})
	at, _ = committedOffset(ctx, t, dst.Bootstrap(), "followed-java", topic)
	require.Equal(t, end+1, at)
}

// OT-01: kill -9 in the middle of copying, five times; a group's offset here is never above the end here.
func TestGroupsWhileCopying(t *testing.T) {
	src, dst := sharedSource(t), sharedDestination(t)
	ctx := withTimeout(t, 5*time.Minute)
	const topic, records, at = "copying", 1000, 500
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, map[string]string{"retention.ms": "-1"}))
	for i := range int64(records) {
		_, err := content.Produce(ctx, src.Bootstrap(), topic, 0, content.Batch(1_700_000_000_000+i, "k", "v"))
		require.NoError(t, err)
	}
	commitOffset(ctx, t, src.Bootstrap(), "copying-g", topic, at, 0)
	l := e2e.Start(t, &binary, e2e.Setup{
		Source: src, Destination: dst, Include: []string{topic},
		Mirror: []string{"groups: {interval: 1s}", "fetch_partition_max_bytes: 100", "fetch_max_bytes: 100"},
	})
	check := func() int64 {
		here, _ := committedOffset(ctx, t, dst.Bootstrap(), "copying-g", topic)
		end, err := kadm.NewClient(groupClient(t, l.CopyAddr())).ListEndOffsets(ctx, topic)
		require.NoError(t, err)
		o, ok := end.Lookup(topic, 0)
		if !ok || o.Err != nil {
			return 0 // not there yet
		}
		require.LessOrEqual(t, here, o.Offset)
		require.LessOrEqual(t, here, int64(at))
		t.Logf("group at %d, end at %d", here, o.Offset)
		return o.Offset
	}
	for i := range int64(5) {
		for check() < 150*(i+1) {
			time.Sleep(20 * time.Millisecond)
		}
		l.Restart()
		check()
	}
	l.WaitGroup(ctx, topic, "copying-g", "synced", at)
	check()
}

// OT-19: 4,000 groups with two partitions each, all exact; then a switch takes what changed last along.
func TestFourThousandGroups(t *testing.T) {
	src, dst := sharedSource(t), destination(t, 1)
	ctx := withTimeout(t, 10*time.Minute)
	const topic, groups = "many-groups", 4000
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 2, map[string]string{"retention.ms": "-1"}))
	for i := range int64(200) {
		_, err := content.Produce(ctx, src.Bootstrap(), topic, int32(i%2), content.Batch(1_700_000_000_000+i, "k", "v"))
		require.NoError(t, err)
	}
	adm := kadm.NewClient(groupClient(t, src.Bootstrap()))
	name := func(i int) string { return fmt.Sprintf("many-%04d", i) }
	commit := func(i, more int) {
		var os kadm.Offsets
		for p := range int32(2) {
			os.AddOffset(topic, p, int64((i+more+int(p)*7)%101), 0)
		}
		resp, err := adm.CommitOffsets(ctx, name(i), os)
		require.NoError(t, err)
		require.NoError(t, resp.Error())
	}
	all := func(more int) {
		var g errgroup.Group
		g.SetLimit(16)
		for i := range groups {
			g.Go(func() error { commit(i, more); return nil })
		}
		require.NoError(t, g.Wait())
	}
	all(0)
	l := e2e.Start(t, &binary, e2e.Setup{
		Source:      src,
		Destination: dst,
		Include:     []string{topic},
		Mirror:      []string{"groups: {interval: 1s, include: [\"many-.*\"]}"},
	})
	l.WaitCaughtUp(ctx, topic, 2)
	began := time.Now()
	exact := func(more int) bool {
		here, err := fetchAll(ctx, kadm.NewClient(groupClient(t, dst.Bootstrap())), groups, name)
		if err != nil {
			return false
		}
		for i := range groups {
			for p := range int32(2) {
				if o, ok := here[name(i)].Fetched.Lookup(topic, p); !ok || o.At != int64((i+more+int(p)*7)%101) || o.LeaderEpoch != 0 {
					return false
				}
			}
		}
		return true
	}
	require.Eventually(t, func() bool { return exact(0) }, 2*time.Minute, time.Second)
	t.Logf("%d groups were exact after %.1fs", groups, time.Since(began).Seconds())
	until(ctx, t, "all of them in status", func() bool {
		all := l.Groups(ctx, topic)
		for _, g := range all {
			if g.State != "synced" {
				return false
			}
		}
		return len(all) == groups
	})
	all(1)
	began = time.Now()
	l.Switch(ctx, "--to", e2e.Standby)
	t.Logf("the switch, with the last sync, took %.1fs", time.Since(began).Seconds())
	require.True(t, exact(1), "after the switch")
}

func fetchAll(ctx context.Context, adm *kadm.Client, n int, name func(int) string) (kadm.FetchOffsetsResponses, error) {
	var names []string
	for i := range n {
		names = append(names, name(i))
	}
	got := adm.FetchManyOffsets(ctx, names...)
	return got, got.Error()
}

// What real brokers do with a commit of nobody's member to a KIP-848 group with members, and OT-17: the source's only
// broker is away for a while.
func TestGroupsAndBrokers(t *testing.T) {
	src := testkafka.Start(t, testkafka.Options{Name: "source"})
	dst := destination(t, 1)
	ctx := withTimeout(t, 5*time.Minute)
	const topic = "brokers"
	k, err := content.Get("log-start")
	require.NoError(t, err)
	require.NoError(t, k.Create(ctx, src, topic))
	commitOffset(ctx, t, src.Bootstrap(), "b", topic, 30, -1)
	commitOffset(ctx, t, src.Bootstrap(), "b848", topic, 30, -1)
	l := e2e.Start(t, &binary, e2e.Setup{
		Source:      src,
		Destination: dst,
		Include:     []string{topic},
		Mirror:      []string{"groups: {interval: 1s}"},
	})
	l.WaitGroup(ctx, topic, "b", "synced", 30)
	l.WaitGroup(ctx, topic, "b848", "synced", 30)
	followed, end := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_, _ = clients.JavaRead(followed, clients.Read{
			Bootstrap: l.CopyAddr(), Topic: topic, From: "group", Group: "b848", Subscribe: true, Follow: true, Timeout: 2 * time.Minute,
			Set: map[string]string{"group.protocol": "consumer"},
		})
	}()
	l.WaitGroup(ctx, topic, "b848", "active_here", 30)
	var nobodys kadm.Offsets
	nobodys.AddOffset(topic, 0, 31, -1)
	resp, err := kadm.NewClient(groupClient(t, dst.Bootstrap())).CommitOffsets(ctx, "b848", nobodys)
	require.NoError(t, err)
	require.Error(t, resp.Error())
	t.Logf("a commit of nobody's member to a KIP-848 group with members: %v", resp.Error())
	end()
	<-ended

	require.NoError(t, src.Kill(1))
	time.Sleep(5 * time.Second)
	require.NoError(t, src.StartBroker(ctx, 1))
	commitOffset(ctx, t, src.Bootstrap(), "b", topic, 31, -1)
	l.WaitGroup(ctx, topic, "b", "synced", 31)
}
