package virtual

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

// batchless translates as if retention had removed every batch, so that no stamp tells how far the copy has come.
type batchless struct{ ahead }

func (e *batchless) Translate(ctx context.Context, k partkey.Key, l *epoch.Log, _ int64, toBrokers bool) (int64, error) {
	if toBrokers {
		return e.End(ctx, k)
	}
	return l.Open().VStart, nil
}

func TestAShareGroupsStartWaitsForTheCopy(t *testing.T) {
	requireStarts(t, &ahead{}, map[int64][]int64{16: {19}, 17: {20}, 18: {20}, 19: nil})
}

func TestAShareGroupStartsAtTheEndOfAnEmptiedCopy(t *testing.T) {
	requireStarts(t, &batchless{}, map[int64][]int64{17: {20}, 18: {20}, 19: nil})
}

// requireStarts checks what the broker is sent for each start. Where that is nothing, the client must be told to retry.
func requireStarts(t *testing.T, translator Translator, starts map[int64][]int64) {
	t.Helper()
	c := newGrowingCopy(t, 0)
	c.WriteDirectly(3)
	c.Append(13, 0)
	c.storeCheckpoint(1) // the records end at 17, which is 20 at the brokers, and a marker follows
	proxytest.NewAdminBroker(t, c.Broker)
	c.h.translator = translator
	for start, want := range starts {
		c.Broker.Requests = nil
		r := respond[*kmsg.AlterShareGroupOffsetsResponse](c.bench, &kmsg.AlterShareGroupOffsetsRequest{
			GroupID: "g",
			Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{
				{Topic: "m", Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: start}}},
			},
		})
		var sent []int64
		for _, asked := range c.Broker.Requests {
			if q, ok := asked.(*kmsg.AlterShareGroupOffsetsRequest); ok {
				sent = append(sent, q.Topics[0].Partitions[0].StartOffset)
			}
		}
		require.Equal(t, want, sent, "start %d", start)
		require.Equal(t, want == nil, r.ErrorCode == groupRetryLater, "start %d", start)
	}
}
