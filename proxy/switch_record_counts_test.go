package proxy

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/protocol"
)

func TestPassedNamesTheWritesThatTheBrokerHasNotHandled(t *testing.T) {
	produce := func(corr int32, acks int16, topic string) []byte {
		batch := kmsg.RecordBatch{Magic: 2, NumRecords: 3}
		q := kmsg.ProduceRequest{Version: 3, Acks: acks, Topics: []kmsg.ProduceRequestTopic{
			{Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: batch.AppendTo(nil)}}},
		}}
		return request(protocol.KeyProduce, 3, corr, nil, q.AppendTo(nil))
	}
	answered := ledger.HashTopic([]byte("answered"))
	underWay := ledger.HashTopic([]byte("under way"))
	for name, acks := range map[string]int16{"acks=all": -1, "acks=0": 0} {
		bubble.Sub(t, name, func(t *bubble.T) {
			r, c := openFront(t)
			passed := func(side epoch.Side) ledger.Passed {
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				got, err := r.p.Passed(ctx, side)
				require.NoError(t, err)
				return got
			}
			c.send(produce(2, 1, "answered"))
			c.hears(2, "source")
			first := passed(epoch.SideSource)
			require.Zero(t, first.Unsettled)

			r.sendSlow(c, produce(slow, acks, "under way"))
			require.Equal(t, ledger.Passed{
				Run:       first.Run,
				Topics:    map[ledger.TopicHash]ledger.RecordCount{answered: {Offsets: 3}, underWay: {Offsets: 3}},
				Unsettled: ledger.Touched{Topics: []ledger.TopicHash{underWay}},
			}, passed(epoch.SideSource))
			require.Empty(t, passed(epoch.SideDestination).Topics)
		})
	}
}

func TestCountingAllocatesNothingAndIsBounded(t *testing.T) {
	s := &session{l: newLoop(nil), route: &route{cluster: &cluster{}}}
	require.Zero(t, testing.AllocsPerRun(100, func() { s.OnWriteRecords(ledger.RecordCount{Offsets: 1}) }))
	counts := &s.l.produced[s.route.side]
	run := counts.run
	for topic := range ledger.TopicHash(maxCountedTopics + 1) {
		s.writesTo = topic
		s.OnWriteRecords(ledger.RecordCount{Offsets: 1})
	}
	require.Len(t, counts.topics, 1)
	require.NotEqual(t, run, counts.run)
}
