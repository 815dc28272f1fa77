//go:build long

//test:part switch

package e2e_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// ghosts makes group members that are never heard of again, like those of clients that have moved.
type ghosts struct {
	t   *testing.T
	ctx context.Context
	cl  *kgo.Client
}

// classic leaves the group in the middle of its rebalance unless stable is set.
func (g ghosts) classic(group, topic string, instance *string, stable bool) {
	join := kmsg.NewPtrJoinGroupRequest()
	join.Group = group
	join.InstanceID = instance
	join.ProtocolType = "consumer"
	join.SessionTimeoutMillis, join.RebalanceTimeoutMillis = 300_000, 300_000
	join.Protocols = []kmsg.JoinGroupRequestProtocol{
		{Name: "range", Metadata: (&kmsg.ConsumerMemberMetadata{Topics: []string{topic}}).AppendTo(nil)},
	}
	sync := &kmsg.SyncGroupRequest{Group: group, InstanceID: instance, ProtocolType: new("consumer"), Protocol: new("range")}
	until(g.ctx, g.t, "a member of "+group, func() bool {
		resp, err := join.RequestWith(g.ctx, g.cl)
		require.NoError(g.t, err)
		join.MemberID, sync.MemberID, sync.Generation = resp.MemberID, resp.MemberID, resp.Generation
		return resp.ErrorCode == 0
	})
	if stable {
		g.send(sync)
	}
}

// send makes a request that has to succeed.
func (g ghosts) send(req kmsg.Request) {
	resp, err := g.cl.SeedBrokers()[0].Request(g.ctx, req) // the cluster has one broker
	require.NoError(g.t, err)
	require.Contains(g.t, fmt.Sprintf("%+v", resp), "ErrorCode:0")
}

func TestW16DismissMembersOfEveryKind(t *testing.T) {
	const topic = "dismiss"
	src := sharedSource(t)
	ctx := withTimeout(t, time.Minute)
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, 1, nil))
	cl := groupClient(t, src.Bootstrap())
	g := ghosts{t, ctx, cl}
	g.classic("dismiss-classic", topic, nil, true)
	g.classic("dismiss-static", topic, new("one"), true)
	g.classic("dismiss-other-topic", "elsewhere", nil, true)
	g.classic("spared", topic, nil, true)
	commitOffset(ctx, t, src.Bootstrap(), "dismiss-rebalancing", topic, 0, -1)
	g.classic("dismiss-rebalancing", topic, nil, false)
	for id, instance := range map[string]*string{"dynamic": nil, "static": new("one")} {
		g.send(&kmsg.ConsumerGroupHeartbeatRequest{
			Group: "dismiss-consumer", MemberID: id, InstanceID: instance, RebalanceTimeoutMillis: 300_000,
			SubscribedTopicNames: []string{topic}, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
		})
		g.send(&kmsg.ShareGroupHeartbeatRequest{GroupID: "dismiss-share", MemberID: id, SubscribedTopicNames: []string{topic}})
	}
	g.send(&kmsg.StreamsGroupHeartbeatRequest{
		Group: "dismiss-streams", MemberID: "m", RebalanceTimeoutMillis: 300_000, ProcessID: new("p"),
		ActiveTasks: []kmsg.TaskIDs{}, StandbyTasks: []kmsg.TaskIDs{}, WarmupTasks: []kmsg.TaskIDs{},
		Topology: &kmsg.StreamsGroupHeartbeatRequestTopology{
			Subtopologies: []kmsg.StreamsGroupHeartbeatRequestTopologySubtopology{{SubtopologyID: "0", SourceTopics: []string{topic}}},
		},
	})

	selected := func(name string) bool { return strings.HasPrefix(name, topic) }
	removed, err := groupmove.RemoveReaders(ctx, cl, selected, selected)
	require.NoError(t, err)
	require.Equal(t, 8, removed)
	listed, err := kadm.NewClient(cl).ListGroups(ctx)
	require.NoError(t, err)
	for _, kind := range []string{"classic", "static", "rebalancing", "consumer", "share", "streams"} {
		require.Equal(t, "Empty", listed["dismiss-"+kind].State, kind)
		if kind != "share" {
			commitOffset(ctx, t, src.Bootstrap(), "dismiss-"+kind, topic, 0, -1)
		}
	}
	require.Equal(t, "Stable", listed["dismiss-other-topic"].State)
	require.Equal(t, "Stable", listed["spared"].State)

	// Before Kafka 2.4, LeaveGroup takes one member, and ListGroups tells no state.
	g.classic("dismiss-classic", topic, nil, true)
	old := groupClient(t, src.Bootstrap(), kgo.MaxVersions(kversion.V2_1_0()))
	removed, err = groupmove.RemoveReaders(ctx, old, func(name string) bool { return name == "dismiss-classic" }, selected)
	require.NoError(t, err)
	require.Equal(t, 1, removed)
}

// Two instances switch while an application writes and commits. Every acknowledged commit must be on the destination
// when the command returns, and no offset of a transaction that was still open.
func TestSwitchTakesTheLastCommits(t *testing.T) {
	const topic, partitions = "lastcommits", 12
	src, dst := sharedSource(t), destination(t, 1)
	ctx := withTimeout(t, 2*time.Minute)
	require.NoError(t, content.CreateTopic(ctx, src.Bootstrap(), topic, partitions, nil))
	fleet := e2e.StartFleet(t, &binary, e2e.Setup{Source: src, Destination: dst, Include: []string{topic}}, 2)
	fleet.WaitSpread(ctx, topic, partitions)
	app := groupClient(t, fleet[1].Front(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	var rounds atomic.Int64
	round := func() { // each has a group of its own, so that a later commit can't hide a lost one
		records, n := make([]*kgo.Record, partitions), rounds.Add(1)
		for p := range records {
			records[p] = &kgo.Record{Topic: topic, Partition: int32(p)}
		}
		assert.NoError(t, app.ProduceSync(ctx, records...).FirstErr())
		assert.NoError(t, kadm.NewClient(app).CommitAllOffsets(ctx, fmt.Sprint(topic, n), sameOffsets(topic, partitions, n)))
	}
	round()
	round()

	g := ghosts{
		t, ctx, groupClient(t, fleet[0].Front(), kgo.MaxVersions(kversion.V3_6_0()),
			kgo.TransactionalID(topic), kgo.TransactionTimeout(5*time.Minute)),
	}
	id, producerEpoch, err := g.cl.ProducerID(ctx)
	require.NoError(t, err)
	g.send(&kmsg.AddOffsetsToTxnRequest{TransactionalID: topic, ProducerID: id, ProducerEpoch: producerEpoch, Group: topic + "1"})
	g.send(&kmsg.TxnOffsetCommitRequest{
		TransactionalID: topic, ProducerID: id, ProducerEpoch: producerEpoch, Group: topic + "1", Generation: -1,
		Topics: []kmsg.TxnOffsetCommitRequestTopic{{Topic: topic, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: 2}}}},
	})
	g.classic(topic+"2", topic, nil, true)

	fleet[0].WaitSwitchable(ctx, "--to", e2e.Standby)
	stop := keepDoing(t, 20*time.Millisecond, round)
	fleet[1].Switch(ctx, "--to", e2e.Standby, "--abort-transactions") // the one above never ends
	stop()
	selected := func(name string) bool { return strings.HasPrefix(name, topic) }
	here, err := groupmove.Committed(kadm.RequireStable(ctx), groupClient(t, dst.Bootstrap()), selected, selected)
	require.NoError(t, err)
	for n := int64(1); n <= rounds.Load(); n++ {
		for p := range int32(partitions) {
			require.Equal(t, n, here[fmt.Sprint(topic, n)][topic][p].At, "partition %d", p)
		}
	}
	// An open transaction would hold up the offsets topic of the shared source.
	g.cl = groupClient(t, src.Bootstrap(), kgo.TransactionalID(topic))
	_, _, err = g.cl.ProducerID(ctx)
	require.NoError(t, err)
}
