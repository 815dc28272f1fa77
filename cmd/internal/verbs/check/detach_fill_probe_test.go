package check

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// toFill returns clusters and a configuration with which a compacted topic of ten partitions gets some room.
func toFill(t testing.TB, room int) (*kfake.Cluster, *config.Config) {
	src, dst := cluster(t, "S"), cluster(t, "D", kfake.NumBrokers(1))
	require.NoError(t, src.CreateTopic("orders", 10, map[string]string{"cleanup.policy": "compact"}))
	c := parse(t, src, dst, "19100-19149")
	c.Mirrors[0].SameOffsets = config.SameOffsets{Enabled: true, Room: room}
	return dst, c
}

func TestTheFillerIsCounted(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		_, c := toFill(t, 1e6)
		find(t, Run(t.Context(), c), Warn, "dc1", "same_offsets",
			"8.5 MB of empty records for each replica, of which up to 8.5 MB lie on the disks")

		c.Mirrors[0].MaxBytesPerSecond = 85_000
		find(t, Run(t.Context(), c), Warn, "dc1", "same_offsets", "after about 1m40s, under max_bytes_per_second")
	})
}

func TestALongFillIsMeasured(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		dst, c := toFill(t, 50e6)
		dst.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
			time.Sleep(20 * time.Millisecond) // or the fake broker's memory would be the limit
			return nil, nil, false
		})
		find(t, Run(t.Context(), c), Warn, "dc1", "same_offsets", "at the rate that the brokers have just taken")
		require.Nil(t, dst.TopicInfo(probeTopic))
	})
}

func TestADestinationThatFixesThePolicy(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		dst, c := toFill(t, 1e6)
		dst.ControlKey(int16(kmsg.IncrementalAlterConfigs), func(q kmsg.Request) (kmsg.Response, error, bool) {
			dst.KeepControl()
			r := q.ResponseKind().(*kmsg.IncrementalAlterConfigsResponse)
			r.Resources = []kmsg.IncrementalAlterConfigsResponseResource{
				{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: probeTopic, ErrorCode: kerr.PolicyViolation.Code},
			}
			return r, nil, true
		})
		found := Run(t.Context(), c)
		find(t, found, Warn, "dc1", "same_offsets",
			"1 compacted topic, such as orders, because the destination doesn't let their filler be deleted")
		find(t, found, OK, "dc1", "same_offsets", "no partition is left to fill")
	})
}

func TestTheRightToDeleteFiller(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		dst, c := toFill(t, 1e6)
		require.False(t, Failed(Run(t.Context(), c)))
		dst.ControlKey(int16(kmsg.DeleteRecords), func(q kmsg.Request) (kmsg.Response, error, bool) {
			r := q.ResponseKind().(*kmsg.DeleteRecordsResponse)
			r.Topics = []kmsg.DeleteRecordsResponseTopic{
				{Topic: "orders", Partitions: []kmsg.DeleteRecordsResponseTopicPartition{{ErrorCode: kerr.TopicAuthorizationFailed.Code}}},
			}
			return r, nil, true
		})
		find(t, Run(t.Context(), c), Fail, "dc1", "rights", "lacks DELETE on 1 topic of the destination, such as orders")
	})
}
