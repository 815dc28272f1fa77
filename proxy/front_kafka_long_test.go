//go:build long

//test:part rest

package proxy

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

func TestFrontBetweenRealClusters(t *testing.T) {
	direct := [2]string{testkafka.Start(t, testkafka.Options{}).Bootstrap(), testkafka.Start(t, testkafka.Options{}).Bootstrap()}
	run := func(topic string, test func(k twoKafkas, topic string)) {
		t.Run(topic, func(t *testing.T) {
			k := twoKafkas{
				frontBetween(t, direct[:1], direct[1:], func(o *Options) { o.handler = liveHandlers(proxytest.NewDestination(t)) }), direct,
			}
			for _, addr := range direct {
				cl := k.kgo(addr, kgo.TransactionalID("warm-up"))
				_, err := kadm.NewClient(cl).CreateTopic(t.Context(), 1, 1, nil, topic)
				require.NoError(t, err)
				eventually(t, "the coordinator works", func() bool { _, _, err := cl.ProducerID(t.Context()); return err == nil })
			}
			test(k, topic)
		})
	}
	run("W5-same-id-KIP-890", func(k twoKafkas, topic string) { k.transactions(topic, 12, true) })
	run("W5-same-id", func(k twoKafkas, topic string) { k.transactions(topic, 11, true) })
	run("W11", twoKafkas.raisedEpochs) // it takes a producer id of the source alone
	run("W5-KIP-890", func(k twoKafkas, topic string) { k.transactions(topic, 12, false) })
	run("W5", func(k twoKafkas, topic string) { k.transactions(topic, 11, false) })
	run("W5-zombie", twoKafkas.zombies)
	run("W17", twoKafkas.overtaking)
	run("W16", twoKafkas.members)
}

// producer knows no topic ids, because they differ without a mirror.
func (k twoKafkas) producer(topic string, produceVersion int16, opts ...kgo.Opt) *kgo.Client {
	v := kversion.Stable()
	v.SetMaxKeyVersion(protocol.KeyMetadata, 6)
	v.SetMaxKeyVersion(protocol.KeyProduce, produceVersion)
	return k.kgo(k.p.Addr().String(), append(opts, kgo.MaxVersions(v), kgo.DefaultProduceTopic(topic))...)
}

func (k twoKafkas) commit(cl *kgo.Client, value string) {
	require.NoError(k.t, cl.BeginTransaction(), value)
	require.NoError(k.t, k.send(cl, value), value)
	require.NoError(k.t, cl.EndTransaction(k.t.Context(), kgo.TryCommit), value)
}

func (k twoKafkas) has(side epoch.Side, topic string, want ...string) {
	ctx, cancel := context.WithTimeout(k.t.Context(), testPatience)
	defer cancel()
	cl := k.kgo(k.direct[side], kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	var got []string
	for !slices.Contains(got, want[len(want)-1]) && ctx.Err() == nil {
		cl.PollFetches(ctx).EachRecord(func(r *kgo.Record) { got = append(got, string(r.Value)) })
	}
	require.Equal(k.t, want, got, side.String())
}

// transactions switches before a transaction, inside one and before a commit, in both directions.
func (k twoKafkas) transactions(topic string, produceVersion int16, sameID bool) {
	t, side := k.t, epoch.SideSource
	cl := k.producer(topic, produceVersion, kgo.TransactionalID(topic))
	k.commit(cl, "first")
	want := [2][]string{{"first"}}
	var ids [2]int64
	var had [][2]int64
	for round := range 8 {
		require.NoError(t, cl.BeginTransaction())
		id, e, _ := cl.ProducerID(t.Context())
		ids[side] = id
		if produceVersion < 12 {
			require.NotContains(t, had, [2]int64{id, int64(e)}, "librdkafka would go on with its old sequences")
			had = append(had, [2]int64{id, int64(e)})
		}
		if round%3 != 0 {
			require.NoError(t, k.send(cl, "first half"))
		}
		side = side.Other()
		k.switchTo(side, 0)
		if round%3 == 2 {
			require.ErrorIs(t, cl.EndTransaction(t.Context(), kgo.TryCommit), kerr.UnknownProducerID, round)
		} else {
			require.ErrorIs(t, k.send(cl, "second half"), kerr.UnknownProducerID, round)
		}
		require.NoError(t, cl.EndTransaction(t.Context(), kgo.TryAbort), round)
		k.commit(cl, fmt.Sprint(round))
		want[side] = append(want[side], fmt.Sprint(round))
	}
	require.Equal(t, sameID, ids[0] == ids[1], ids)

	// A producer that sleeps through a visit notices nothing.
	k.switchTo(side.Other(), 0)
	k.switchTo(side, 0)
	k.commit(cl, "last")
	k.has(side, topic, append(want[side], "last")...)
	k.has(side.Other(), topic, want[side.Other()]...)
}

// zombies checks that a switch revives no producer that has a successor.
func (k twoKafkas) zombies(topic string) {
	start := func() *kmsg.InitProducerIDRequest {
		cl := k.producer(topic, 11, kgo.TransactionalID(topic))
		k.commit(cl, "x")
		id, e, err := cl.ProducerID(k.t.Context())
		require.NoError(k.t, err)
		return &kmsg.InitProducerIDRequest{
			Version:                  3,
			TransactionalID:          &topic,
			TransactionTimeoutMillis: 60000,
			ProducerID:               id,
			ProducerEpoch:            e,
		}
	}
	renew := func(q *kmsg.InitProducerIDRequest) (code int16) {
		c := k.broker(1)
		eventually(k.t, "the last commit is complete", func() bool {
			code = factAsk[*kmsg.InitProducerIDResponse](c, q).ErrorCode
			return code != kerr.ConcurrentTransactions.Code
		})
		return code
	}
	first, second := start(), start()
	k.switchTo(epoch.SideDestination, 0)
	require.Equal(k.t, kerr.InvalidProducerEpoch.Code, renew(first), "its successor began before the switch")
	third := start()
	require.Equal(k.t, kerr.InvalidProducerEpoch.Code, renew(second), "its successor began after the switch")
	k.switchTo(epoch.SideSource, 0)
	require.Equal(k.t, kerr.InvalidProducerEpoch.Code, renew(second), "only the source still believes in it")
	require.Zero(k.t, renew(third))
}

func (k twoKafkas) raisedEpochs(topic string) {
	const raise, theirs = 2000, 1000
	t, cl := k.t, k.producer(topic, 12, kgo.StopProducerOnDataLossDetected())
	require.NoError(t, k.send(k.kgo(k.direct[1], kgo.DefaultProduceTopic(topic), kgo.DisableIdempotentWrite()), "mirrored"))
	require.NoError(t, k.send(cl, "before"))
	k.switchTo(epoch.SideDestination, 0)
	require.NoError(t, k.send(cl, "discarded"))
	k.switchTo(epoch.SideSource, raise)
	require.NoError(t, k.send(cl, "after"), "the producer returns with a later sequence")
	k.has(epoch.SideSource, topic, "before", "after")

	c := k.broker(1)
	meta := factAsk[*kmsg.MetadataResponse](c, &kmsg.MetadataRequest{
		Version: 12,
		Topics:  []kmsg.MetadataRequestTopic{{Topic: &topic}},
	}).Topics[0]
	require.EqualValues(t, raise, meta.Partitions[0].LeaderEpoch)
	end := factAsk[*kmsg.OffsetForLeaderEpochResponse](c, &kmsg.OffsetForLeaderEpochRequest{
		Version:   4,
		ReplicaID: -1, Topics: []kmsg.OffsetForLeaderEpochRequestTopic{{
			Topic: topic, Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{{CurrentLeaderEpoch: raise, LeaderEpoch: theirs}},
		}},
	}).Topics[0].Partitions[0]
	require.Equal(t, kmsg.OffsetForLeaderEpochResponseTopicPartition{EndOffset: 2}, end)
	for current, want := range map[int32]int16{raise: 0, -1: 0, raise + 1: kerr.UnknownLeaderEpoch.Code} {
		q := proxytest.FetchOne(16, topic, meta.TopicID, 1, 1000)
		q.Topics[0].Partitions[0].CurrentLeaderEpoch = current
		p := factAsk[*kmsg.FetchResponse](c, q).Topics[0].Partitions[0]
		require.Equal(t, want, p.ErrorCode)
		require.Equal(t, want == 0, len(p.RecordBatches) > 0)
	}
}

// members come back to a source that still holds their places, under the member ids that the destination gave them.
func (k twoKafkas) members(group string) {
	t, instance := k.t, new("static")
	cl := k.kgo(k.p.Addr().String(), kgo.RequestRetries(1000))
	joined, err := (&kmsg.JoinGroupRequest{
		Group: group, InstanceID: instance, SessionTimeoutMillis: 300_000, RebalanceTimeoutMillis: 300_000,
		ProtocolType: "test", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "any"}},
	}).RequestWith(t.Context(), cl)
	require.NoError(t, err)
	require.Zero(t, joined.ErrorCode)
	newer := group + "-consumer"
	eventually(t, "a group of the new protocol exists", func() bool {
		return factAsk[*kmsg.ConsumerGroupHeartbeatResponse](k.broker(1), &kmsg.ConsumerGroupHeartbeatRequest{
			Group:                  newer,
			RebalanceTimeoutMillis: 300_000,
			SubscribedTopicNames:   []string{"any"},
			Topics:                 []kmsg.ConsumerGroupHeartbeatRequestTopic{},
		}).ErrorCode == 0
	})
	codes := func() [3]int16 {
		c := k.broker(1)
		return [3]int16{
			factAsk[*kmsg.HeartbeatResponse](c, &kmsg.HeartbeatRequest{
				Version:    4,
				Group:      group,
				Generation: 1,
				MemberID:   "theirs",
				InstanceID: instance,
			}).ErrorCode,
			factAsk[*kmsg.ConsumerGroupHeartbeatResponse](c, &kmsg.ConsumerGroupHeartbeatRequest{
				Group:                  group,
				MemberID:               "theirs",
				MemberEpoch:            3,
				RebalanceTimeoutMillis: -1,
			}).ErrorCode,
			factAsk[*kmsg.OffsetFetchResponse](c, &kmsg.OffsetFetchRequest{Version: 9, Groups: []kmsg.OffsetFetchRequestGroup{
				{Group: newer, MemberID: new("theirs"), MemberEpoch: 3},
			}}).Groups[0].ErrorCode,
		}
	}
	require.Equal(t, [3]int16{
		kerr.FencedInstanceID.Code, kerr.GroupIDNotFound.Code, kerr.UnknownMemberID.Code,
	}, codes(), "the front is transparent before a switch")
	k.switchTo(epoch.SideDestination, 0)
	k.switchTo(epoch.SideSource, 1)
	require.Equal(t, [3]int16{kerr.UnknownMemberID.Code, kerr.UnknownMemberID.Code, kerr.CoordinatorLoadInProgress.Code}, codes())
}

// overtaking sends a returning producer's second batch before its first.
func (k twoKafkas) overtaking(topic string) {
	k.switchTo(epoch.SideDestination, 0)
	k.switchTo(epoch.SideSource, 2000)
	require.NoError(k.t, k.send(k.producer(topic, 11), "new"))
	c, again := k.broker(1), kerr.NotLeaderForPartition
	for i, step := range []struct {
		sequence uint32
		want     error
	}{{6, again}, {5, again}, {6, again}, {5, nil}, {7, kerr.OutOfOrderSequenceNumber}, {6, nil}} {
		b := proxytest.Batch(k.t, 0, 0, proxytest.Record{Time: time.Now().UnixMilli(), Value: fmt.Sprint(step.sequence)})
		q := proxytest.ProduceReq(-1, map[string][]byte{"m": proxytest.Sequenced(b, 900, step.sequence)})
		q.Topics[0].Topic = topic
		require.Equal(k.t, step.want, kerr.ErrorForCode(factAsk[*kmsg.ProduceResponse](c, q).Topics[0].Partitions[0].ErrorCode), i)
	}
	k.has(epoch.SideSource, topic, "new", "5", "6")
}
