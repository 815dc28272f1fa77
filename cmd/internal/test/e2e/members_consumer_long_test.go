//go:build long

//test:part groups

package e2e_test

import (
	"context"
	"maps"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// consumerSites starts two clusters with the topic "in", and an instance.
func consumerSites(ctx context.Context, t *testing.T, standbyVersion, policy string) *e2e.Lockstep {
	props := maps.Clone(steady)
	props["group.consumer.heartbeat.interval.ms"] = "1000"
	props["group.consumer.min.heartbeat.interval.ms"] = "1000"
	primary := testkafka.Start(t, testkafka.Options{Name: "primary", Props: maps.Clone(props)})
	props["group.consumer.migration.policy"] = policy
	standby := testkafka.Start(t, testkafka.Options{Name: "standby", Version: standbyVersion, Props: props})
	require.NoError(t, content.CreateTopic(ctx, primary.Bootstrap(), "in", 6, nil))
	return e2e.Start(t, &binary, e2e.Setup{Source: primary, Destination: standby, Include: []string{"in"}})
}

// feed writes a round of records, which takes some heartbeats, and waits until so many groups have got each of them once.
func (g *runningGroups) feed(ctx context.Context, groups int64) {
	const records = 24
	producer := groupClient(g.t, g.address, kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	want := g.got.Load() + groups*records
	defer producer.Close()
	for range records {
		require.NoError(g.t, producer.ProduceSync(ctx, &kgo.Record{Topic: "in"}).FirstErr())
		backoff.Sleep(ctx, 200*time.Millisecond)
	}
	until(ctx, g.t, "the records", func() bool { return g.got.Load() >= want })
	require.Equal(g.t, [2]int64{want, 0}, [2]int64{g.got.Load(), g.errors.Load()}, "records and errors")
}

// Kafka 4.0 runs its assignor when it upgrades a group, and later versions don't.
func TestTheConsumerProtocolMovesBetweenVersions(t *testing.T) {
	for _, version := range []string{"4.0.0", testkafka.NewestVersion} {
		t.Run(version, func(t *testing.T) {
			ctx := withTimeout(t, 5*time.Minute)
			l := consumerSites(ctx, t, version, "bidirectional")
			g, modern := newRunningGroups(t, l.Bootstrap()), kgo.ServerSideBalancer()
			for _, id := range []string{"a", "b", "c"} {
				g.join(ctx, "cache", false, modern, kgo.DisableAutoCommit())
				g.join(ctx, "ranged", true, modern, kgo.Balancers(kgo.RangeBalancer()))
				g.join(ctx, "static", true, modern, kgo.InstanceID(id))
			}
			g.awaitStable(ctx, 3, "cache", "ranged", "static")
			g.feed(ctx, 3)
			before := g.assigned.Load()
			for _, route := range [][]string{{"standby"}, {"primary", "standby", "primary"}} {
				for _, to := range route {
					require.NotContains(t, l.Switch(ctx, "--to", to), "member")
				}
				g.feed(ctx, 3)
				require.Equal(t, before, g.assigned.Load())
			}
			g.join(ctx, "ranged", true, modern, kgo.Balancers(kgo.RangeBalancer()))
			g.awaitStable(ctx, 4, "ranged")
			g.feed(ctx, 3)
		})
	}
}

func (g *runningGroups) awaitStable(ctx context.Context, members int, groups ...string) {
	adm := kadm.NewClient(groupClient(g.t, g.address))
	for _, name := range groups {
		until(ctx, g.t, "group "+name+" is stable", func() bool {
			all, _ := adm.DescribeConsumerGroups(ctx, name) // after an error it asks again
			return all[name].State == "Stable" && len(all[name].Members) == members
		})
	}
}

func TestW45ARevocationGoesOnAtTheOtherCluster(t *testing.T) {
	ctx := withTimeout(t, 5*time.Minute)
	l := consumerSites(ctx, t, "", "upgrade")
	g, modern := newRunningGroups(t, l.Bootstrap()), kgo.ServerSideBalancer()
	held, release := context.WithCancel(ctx)
	defer release()
	var revoking atomic.Bool
	g.join(ctx, "g", true, modern, kgo.OnPartitionsRevoked(func(_ context.Context, _ *kgo.Client, lost map[string][]int32) {
		if len(lost) > 0 {
			revoking.Store(true)
			<-held.Done()
		}
	}), kgo.OnPartitionsLost(func(context.Context, *kgo.Client, map[string][]int32) { g.errors.Add(1) }))
	g.feed(ctx, 1)
	l.WaitSwitchable(ctx, "--to", "standby")
	heir := g.join(ctx, "g", true, modern)
	until(ctx, t, "the revocation", revoking.Load)
	require.NotContains(t, l.Switch(ctx, "--to", "standby"), "member")
	require.Never(t, func() bool { return len(heir.CommittedOffsets()) > 0 }, 4*time.Second, 100*time.Millisecond)
	release()
	g.awaitStable(ctx, 2, "g")
	g.feed(ctx, 1)
	require.Len(t, heir.CommittedOffsets()["in"], 3)
}

func TestAClusterThatUpgradesNoGroupIsNamed(t *testing.T) {
	const why = `group "g" .*needs group.consumer.migration.policy=bidirectional.* may skip records`
	ctx := withTimeout(t, 5*time.Minute)
	l := consumerSites(ctx, t, "", "disabled")
	g := newRunningGroups(t, l.Bootstrap())
	g.join(ctx, "g", false, kgo.ServerSideBalancer(), kgo.DisableAutoCommit())
	g.feed(ctx, 1)
	until(ctx, t, "the check's refusal", func() bool {
		out, _ := l.TrySwitch(ctx, "--to", "standby", "--check")
		return regexp.MustCompile("no, because the members of " + why).MatchString(out)
	})
	before := g.assigned.Load()
	out, code := l.TrySwitch(ctx, "--to", "standby", "--force")
	require.Zero(t, code, out)
	require.Regexp(t, why, out)
	until(ctx, t, "the member joins again", func() bool { return g.assigned.Load() > before })
}

func TestTheConsumerProtocolFollowsChangesAroundASwitch(t *testing.T) {
	ctx := withTimeout(t, 5*time.Minute)
	l := consumerSites(ctx, t, "", "bidirectional")
	g := newRunningGroups(t, l.Bootstrap())
	modern := kgo.ServerSideBalancer()
	adm := kadm.NewClient(groupClient(t, l.Bootstrap()))
	static := func(id string) *kgo.Client { return g.join(ctx, "static", true, modern, kgo.InstanceID(id)) }
	staying, restarting := static("a"), static("b")
	g.join(ctx, "cache", false, modern, kgo.DisableAutoCommit())
	g.awaitStable(ctx, 2, "static")
	g.feed(ctx, 2)

	t.Log("a static member is away during the switch")
	l.WaitSwitchable(ctx, "--to", "standby")
	before := g.assigned.Load()
	id, _ := restarting.GroupMetadata()
	restarting.Close()
	// franz-go leaves without its instance id, which Kafka refuses.
	left, err := (&kmsg.ConsumerGroupHeartbeatRequest{
		Group:       "static",
		MemberID:    id,
		MemberEpoch: -2,
		InstanceID:  new("b"),
	}).RequestWith(ctx, staying)
	require.NoError(t, err)
	require.Zero(t, left.ErrorCode)
	require.NotContains(t, l.Switch(ctx, "--to", "standby"), "member")
	static("b")
	g.feed(ctx, 2)
	require.Equal(t, before+1, g.assigned.Load())

	t.Log("the topic grows just before the switch")
	l.WaitSwitchable(ctx, "--to", "primary")
	_, err = adm.CreatePartitions(ctx, 2, "in")
	require.NoError(t, err)
	require.NotContains(t, l.Switch(ctx, "--to", "primary"), "member")
	g.feed(ctx, 2)

	t.Log("a mixed group and one with a regular expression are named, and the others move")
	others := newRunningGroups(t, l.Bootstrap())
	others.join(ctx, "regex", true, modern, kgo.ConsumeRegex())
	others.join(ctx, "mixed", true, modern)
	others.awaitStable(ctx, 1, "regex", "mixed")
	others.join(ctx, "mixed", true, kgo.Balancers(kgo.RangeBalancer()))
	others.awaitStable(ctx, 2, "mixed")
	before = g.assigned.Load()
	out := l.Switch(ctx, "--to", "standby")
	require.Regexp(t, `"regex" .*regular expression`, out)
	require.Regexp(t, `"mixed" .*only some of them`, out)
	g.feed(ctx, 2)
	require.Equal(t, before, g.assigned.Load())

	t.Log("translated members join again after a failover")
	l.WaitSwitchable(ctx, "--to", "primary")
	out, code := l.TrySwitch(ctx, "--to", "primary", "--lost", "--force")
	require.Zero(t, code, out)
	until(ctx, t, "their assignments", func() bool { return g.assigned.Load() >= before+3 })
	g.awaitStable(ctx, 2, "static")
}
