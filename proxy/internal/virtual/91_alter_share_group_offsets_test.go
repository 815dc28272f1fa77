package virtual

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

func TestAShareGroupsStartWaitsForTheCopy(t *testing.T) {
	c := newGrowingCopy(t, 0)
	c.Foreign(3)
	c.Append(13, 0)
	c.storeCheckpoint(1) // the records end at 17, which is 20 at the brokers, and a marker follows
	proxytest.NewAdminBroker(t, c.Broker)
	c.h.translator = &ahead{}
	for start, want := range map[int64][]int64{16: {19}, 17: {20}, 18: {20}, 19: nil} {
		c.Broker.Asked = nil
		r := respond[*kmsg.AlterShareGroupOffsetsResponse](c.bench, &kmsg.AlterShareGroupOffsetsRequest{
			GroupID: "g",
			Topics:  []kmsg.AlterShareGroupOffsetsRequestTopic{{Topic: "m", Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: start}}}},
		})
		var sent []int64
		for _, asked := range c.Broker.Asked {
			if q, ok := asked.(*kmsg.AlterShareGroupOffsetsRequest); ok {
				sent = append(sent, q.Topics[0].Partitions[0].StartOffset)
			}
		}
		require.Equal(t, want, sent, "start %d", start)
		require.Equal(t, want == nil, r.ErrorCode == groupWaits, "start %d", start)
	}
}
