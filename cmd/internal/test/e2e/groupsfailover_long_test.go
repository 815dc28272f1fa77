//go:build long

//test:part groups

package e2e_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// groupSite is a source with an authorizer, which Lockstep reaches through a relay, and a destination.
type groupSite struct {
	t           *testing.T
	ctx         context.Context
	setup       e2e.Setup
	relay       *relay.Broker
	writer      *kgo.Client
	there, here *kadm.Client
}

func newGroupSite(t *testing.T, heap string) *groupSite {
	ports, err := testkafka.ReservePorts(2)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	src := testkafka.Start(t, testkafka.Options{
		Name: "source", Heap: heap, Listeners: []testkafka.Listener{{Name: "RELAYED", Listen: ports.Addr(0), Advertised: ports.Addr(1)}},
		Props: map[string]string{
			"authorizer.class.name":          "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
			"allow.everyone.if.no.acl.found": "true",
		},
	})
	dst := testkafka.Start(t, testkafka.Options{Name: "destination", Heap: heap})
	writer := groupClient(t, src.Bootstrap(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	return &groupSite{
		t: t, ctx: withTimeout(t, 10*time.Minute), relay: relay.ToBroker(t, ports.Addr(1), ports.Addr(0)), writer: writer,
		setup: e2e.Setup{Source: src, Destination: dst, SourceBootstrap: ports.Addr(1)},
		there: kadm.NewClient(writer), here: kadm.NewClient(groupClient(t, dst.Bootstrap())),
	}
}

// mirror is the setup for the topics and groups that begin with prefix.
func (s *groupSite) mirror(prefix, interval string) e2e.Setup {
	setup := s.setup
	setup.Include = []string{prefix + ".*"}
	setup.Mirror = []string{fmt.Sprintf("groups: {interval: %s, include: [%q]}", interval, prefix+".*")}
	return setup
}

func (s *groupSite) topic(name string, partitions int32, records int) {
	require.NoError(s.t, content.CreateTopic(s.ctx, s.setup.Source.Bootstrap(), name, partitions, nil))
	s.write(name, partitions, records)
}

func (s *groupSite) write(topic string, partitions int32, records int) {
	var all []*kgo.Record
	for i := range int32(records) * partitions {
		all = append(all, &kgo.Record{Topic: topic, Partition: i % partitions, Value: []byte("v")})
	}
	require.NoError(s.t, s.writer.ProduceSync(s.ctx, all...).FirstErr())
}

func sameOffsets(topic string, partitions int32, at int64) (os kadm.Offsets) {
	for p := range partitions {
		os.Add(kadm.Offset{Topic: topic, Partition: p, At: at, Metadata: fmt.Sprint("m", at)})
	}
	return os
}

func (s *groupSite) commit(group, topic string, partitions int32, at int64) {
	require.NoError(s.t, s.there.CommitAllOffsets(s.ctx, group, sameOffsets(topic, partitions, at)))
}

// stands reports whether all of a group's offsets on the destination are at.
func (s *groupSite) stands(group string, partitions int, at int64) bool {
	os, err := s.here.FetchOffsets(s.ctx, group)
	all := os.Sorted()
	return err == nil && len(all) == partitions && !slices.ContainsFunc(all, func(o kadm.OffsetResponse) bool { return o.At != at })
}

func (s *groupSite) arrives(group string, partitions int, at int64) time.Duration {
	s.t.Helper()
	began := time.Now()
	await.Poll{Every: 20 * time.Millisecond}.Until(s.ctx, s.t, fmt.Sprintf("group %s reaches %d", group, at), func() bool {
		return s.stands(group, partitions, at)
	})
	return time.Since(began).Round(time.Millisecond)
}

func (s *groupSite) shows(l *e2e.Lockstep, path, text string) {
	s.t.Helper()
	until(s.ctx, s.t, path+" with "+text, func() bool {
		_, body, _ := l.Get(s.ctx, path)
		return strings.Contains(body, text)
	})
}

func (s *groupSite) report(l *e2e.Lockstep, code int, args ...string) *control.GroupReport {
	s.t.Helper()
	out, got := l.CLI(s.ctx, append(args, "--json")...)
	require.Equal(s.t, code, got)
	var res struct{ Groups *control.GroupReport }
	require.NoError(s.t, json.Unmarshal([]byte(out), &res))
	require.NotNil(s.t, res.Groups)
	return res.Groups
}

// acl adds rules on the source and returns a function that removes them.
func (s *groupSite) acl(b *kadm.ACLBuilder) (remove func()) {
	made, err := s.there.CreateACLs(s.ctx, b.ResourcePatternType(kadm.ACLPatternLiteral))
	require.NoError(s.t, err)
	require.NoError(s.t, made[0].Err)
	return func() {
		_, err := s.there.DeleteACLs(s.ctx, b)
		require.NoError(s.t, err)
	}
}

// reserved makes a resource another user's, which takes all rights on it from Lockstep.
func reserved() *kadm.ACLBuilder {
	return kadm.NewACLs().Allow("User:other").AllowHosts("*").Operations(kadm.OpRead)
}

func TestGroupsAtFailover(t *testing.T) {
	site := newGroupSite(t, "")
	run := func(name string, test func(*groupSite)) {
		t.Run(name, func(t *testing.T) {
			s := *site
			s.t, s.ctx = t, withTimeout(t, time.Minute)
			test(&s)
		})
	}
	run("following", (*groupSite).following)
	run("clamp", (*groupSite).clamp)
	run("R9 with two instances", (*groupSite).outputFirst)
	run("rights", (*groupSite).rights)
	// This one moves the clients, so it has its own clusters.
	t.Run("lingering members", func(t *testing.T) { newGroupSite(t, "").lingering() })
}

// Commits follow without a sweep, by the offsets topic and by polling.
func (s *groupSite) following() {
	const topic = "quick"
	s.topic(topic, 1, 100)
	s.commit("quick-g", topic, 1, 1)
	l := e2e.Start(s.t, &binary, s.mirror(topic, "1h"))
	s.shows(l, "/metrics", `lockstep_groups_following{mirror="dc1"} 1`)
	s.arrives("quick-g", 1, 1)
	follow := func(how string, from int64) {
		for i, group := range []string{"quick-g", "quick-g", "quick-new-" + how} {
			s.commit(group, topic, 1, from+int64(i))
			s.t.Logf("%s: %s followed after %v", how, group, s.arrives(group, 1, from+int64(i)))
		}
	}
	follow("feed", 10)

	session, err := kgo.NewGroupTransactSession(kgo.SeedBrokers(s.setup.Source.Seeds()...),
		kgo.TransactionalID("quick"), kgo.ConsumerGroup("quick-txn"), kgo.ConsumeTopics(topic))
	require.NoError(s.t, err)
	defer session.Close()
	read := session.PollRecords(s.ctx, 7).NumRecords()
	require.NoError(s.t, session.Begin())
	require.NoError(s.t, session.ProduceSync(s.ctx, &kgo.Record{Topic: topic}).FirstErr())
	committed, err := session.End(s.ctx, kgo.TryCommit)
	require.True(s.t, committed, err)
	s.t.Logf("a transactional commit followed after %v", s.arrives("quick-txn", 1, int64(read)))

	defer s.acl(reserved().Topics("__consumer_offsets"))()
	s.shows(l, "/metrics", `lockstep_groups_following{mirror="dc1"} 0`)
	follow("polling", 20)
}

// A commit above the end of an emptied partition comes down to the end.
func (s *groupSite) clamp() {
	const topic = "clamped"
	src := s.setup.Source.Bootstrap()
	s.topic(topic, 1, 30)
	require.NoError(s.t, content.DeleteRecords(s.ctx, src, topic, 0, 30))
	commitOffset(s.ctx, s.t, src, "clamped-current", topic, 50, 0)
	commitOffset(s.ctx, s.t, src, "clamped-future", topic, 50, 9)
	e2e.Start(s.t, &binary, s.mirror(topic, "1h"))
	s.arrives("clamped-current", 1, 30)
	s.arrives("clamped-future", 1, 30)
}

// Groups are synced at 399, get a member at the proxy, and commit 742 on the source before the failover.
func (s *groupSite) lingering() {
	const topic = "linger"
	t := s.t
	s.topic(topic, 1, 800)
	l := e2e.Start(t, &binary, s.mirror(topic, "1h"))
	groups := []string{"linger-dead", "linger-live", "linger-none"}
	var members []*kgo.Client
	for i, g := range groups {
		s.commit(g, topic, 1, 399)
		s.arrives(g, 1, 399)
		if i < 2 {
			m := groupClient(t, l.CopyAddr(), kgo.ConsumerGroup(g), kgo.ConsumeTopics(topic),
				kgo.DisableAutoCommit(), kgo.InstanceID("m"), kgo.SessionTimeout(10*time.Minute))
			require.Len(t, m.PollRecords(s.ctx, 1).Records(), 1)
			members = append(members, m)
		}
		s.commit(g, topic, 1, 742)
	}
	members[0].Close() // a static member does not leave, just like a killed one
	s.arrives("linger-none", 1, 742)

	l.FailOver(s.ctx, e2e.Standby)
	out, _ := l.CLI(s.ctx, "failover", "--cluster", e2e.Standby, "--topic", topic)
	require.Regexp(t, `2 of 3 groups are not in step with cluster primary`, out)
	require.Regexp(t, `linger-dead\W+linger\W+0\W+742\W+399\W+343\W+active_here`, out)
	require.NoError(t, members[1].CommitUncommittedOffsets(s.ctx))
	members[1].Close()

	// What is owed outlives both the source and the process.
	s.relay.OnRequest(func(int16, []byte) bool { return false })
	defer s.relay.OnRequest(nil)
	l.Restart()
	s.shows(l, "/metrics", `lockstep_groups_owed{mirror="dc1"} 1`)
	for _, g := range groups[:2] {
		_, err := s.here.LeaveGroup(s.ctx, kadm.LeaveGroup(g).InstanceIDs("m"))
		require.NoError(t, err)
	}
	s.arrives("linger-dead", 1, 742)
	s.shows(l, "/metrics", `lockstep_groups_owed{mirror="dc1"} 0`)
	got, err := s.here.FetchOffsets(s.ctx, "linger-dead")
	require.NoError(t, err)
	require.Equal(t, "m742", got[topic][0].Metadata)
	s.relay.OnRequest(nil)
	moved := []control.UnsyncedOffset{{Group: "linger-live", Topic: topic, SourceOffset: 742, DestinationOffset: 400, State: "moved_here"}}
	r := s.report(l, 0, "failover", "--cluster", e2e.Standby, "--topic", topic)
	require.Equal(t, 2, r.InSync)
	require.Equal(t, moved, r.Offsets)

	// Commits on the source after the failover come only on demand, and never reach into local records.
	put(s.ctx, t, l.Bootstrap(), topic, 800, "local")
	s.commit("linger-none", topic, 1, 900)
	until(s.ctx, t, "an answer of the source", func() bool {
		r = s.report(l, 1, "groups", "sync", "--cluster", e2e.Standby, "--topic", topic)
		return r.SourceResponded
	})
	require.Equal(t, moved, r.Offsets)
	s.arrives("linger-none", 1, 800)
	require.True(t, s.stands("linger-live", 1, 400))
	require.Equal(t, 1, s.report(l, 0, "groups", "sync", "--cluster", e2e.Standby, "--topic", topic, "--group", "linger-live", "--force").InSync)
	require.True(t, s.stands("linger-live", 1, 742))
}

// A group's offsets wait for its output, also in the instance that does not mirror the output.
func (s *groupSite) outputFirst() {
	const in, out, group, parts = "pipe-in", "pipe-out", "pipe-g", 12
	t := s.t
	s.topic(in, parts, 100)
	s.topic(out, 1, 1)
	fleet := e2e.StartFleet(t, &binary, s.mirror("pipe", "1s"), 2)
	fleet.WaitSpread(s.ctx, in, parts)
	l := fleet[0]
	process := func(at int64) {
		s.write(out, 1, 1)
		s.commit(group, in, parts, at)
	}
	l.WaitCaughtUp(s.ctx, out, 1)
	l.Verb(s.ctx, nil, "pause", "--topic", out)
	process(5)
	for _, l := range fleet {
		s.shows(l, "/v1/status", "They wait for a paused topic")
	}
	require.False(t, s.stands(group, parts, 5))
	l.Verb(s.ctx, nil, "resume", "--topic", out)
	s.arrives(group, parts, 5)
	for _, l := range fleet {
		until(s.ctx, t, "the end of the warning", func() bool {
			_, body, err := l.Get(s.ctx, "/v1/status")
			return err == nil && !strings.Contains(body, "have waited")
		})
	}
	// Checkpoints stop short of an open transaction, so the other instance has to be told what is in hand behind it.
	open := groupClient(t, s.setup.Source.Bootstrap(), kgo.TransactionalID("pipe"), kgo.TransactionTimeout(10*time.Minute))
	require.NoError(t, open.BeginTransaction())
	require.NoError(t, open.ProduceSync(s.ctx, &kgo.Record{Topic: out}).FirstErr())
	for at := range int64(3) {
		process(8 + at)
		t.Logf("both instances followed after %v", s.arrives(group, parts, 8+at))
	}

	s.relay.OnRequest(func(key int16, _ []byte) bool { return key != int16(kmsg.Fetch) })
	defer s.relay.OnRequest(nil)
	s.relay.Disconnect()
	process(20)
	for _, l := range fleet {
		l.WaitGroup(s.ctx, in, group, "output_behind", 10)
	}
	l.CLI(s.ctx, "stop", "--regex", "pipe.*", "--now")
	r := s.report(l, 1, "groups", "sync", "--topic", in)
	require.Len(t, r.Offsets, parts)
	require.Equal(t, control.UnsyncedOffset{
		Group:             group,
		Topic:             in,
		SourceOffset:      20,
		DestinationOffset: 10,
		State:             "output_behind",
	}, r.Offsets[0])
	require.True(t, s.stands(group, parts, 10))
	require.Equal(t, 1, s.report(fleet[1], 0, "groups", "sync", "--topic", in, "--force").InSync)
	require.True(t, s.stands(group, parts, 20))
}

// A user without Describe on the cluster and on groups gets an empty list of groups and no error.
func (s *groupSite) rights() {
	const topic, text = "hidden", "may not describe groups"
	t := s.t
	s.topic(topic, 1, 10)
	s.commit("hidden-g", topic, 1, 5)
	s.acl(kadm.NewACLs().Clusters().Allow("User:ANONYMOUS").Operations(kadm.OpAll))
	s.acl(kadm.NewACLs().Clusters().Deny("User:ANONYMOUS").Operations(kadm.OpDescribe))
	grant := s.acl(reserved().Groups("*"))
	until(s.ctx, t, "an empty list", func() bool {
		listed, err := s.there.ListGroups(s.ctx)
		return err == nil && len(listed) == 0
	})
	l := e2e.Start(t, &binary, s.mirror(topic, "1s"))
	out, code := l.CLI(s.ctx, "check")
	require.Equal(t, 1, code)
	require.Regexp(t, "✗ .*"+text, out)
	s.shows(l, "/metrics", `lockstep_groups_source_denied{mirror="dc1"} 1`)
	s.shows(l, "/v1/status", text)
	out, _ = l.CLI(s.ctx, "status", "--wide")
	require.Contains(t, out, text)

	grant()
	s.arrives("hidden-g", 1, 5)
	s.shows(l, "/metrics", `lockstep_groups_source_denied{mirror="dc1"} 0`)

	// A group that vanishes from the list with the right is not taken for deleted.
	s.acl(reserved().Groups("hidden-g"))
	s.shows(l, "/metrics", `lockstep_groups_source_denied{mirror="dc1"} 1`)
	out, _ = l.CLI(s.ctx, "stop", "--topic", topic)
	require.Regexp(t, `1 of 1 group is not in step`, out)
	require.Regexp(t, `│ - +│ 5 +│ - +│ denied_source`, out)
	require.Contains(t, out, text+` "hidden-g"`)
}
