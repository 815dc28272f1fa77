package topicadmin

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// Brokers return INVALID_PARTITIONS to the slower of two instances that add the same partitions. That is a refusal only if the partitions
// are missing.
func TestPartitionsThatAnotherInstanceAddedAreNoRefusal(t *testing.T) {
	c := fakekafka.Start(t, kfake.NumBrokers(1), kfake.SeedTopics(3, "t"))
	c.ControlKey(int16(kmsg.CreatePartitions), func(r kmsg.Request) (kmsg.Response, error, bool) {
		c.KeepControl()
		resp := r.ResponseKind().(*kmsg.CreatePartitionsResponse)
		resp.Topics = []kmsg.CreatePartitionsResponseTopic{{Topic: "t", ErrorCode: kerr.InvalidPartitions.Code}}
		return resp, nil, true
	})
	cl, err := kgo.NewClient(kgo.SeedBrokers(c.ListenAddrs()...))
	require.NoError(t, err)
	defer cl.Close()
	ensure := func(partitions int) (*Topic, error) {
		unchanged := func(topicrules.Configs, int) (topicrules.Plan, error) { return topicrules.Plan{}, nil }
		stale := &kadm.TopicDetail{Topic: "t", Partitions: kadm.PartitionDetails{0: {}}}
		return New(cl, 1).Ensure(t.Context(), Spec{Topic: "t", Partitions: partitions, Plan: unchanged}, stale)
	}

	grown, err := ensure(3)
	require.NoError(t, err)
	require.Len(t, grown.Partitions, 3)

	_, err = ensure(4)
	var refused *RefusedError
	require.ErrorAs(t, err, &refused)
	require.Equal(t, "create_partitions", refused.Reason)
}
