package ask

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestHiddenNeedsEveryLogDirectory(t *testing.T) {
	answer := func(resp kmsg.DescribeLogDirsResponse) func(*rig, kadm.TopicDetails) {
		return func(r *rig, _ kadm.TopicDetails) {
			r.ControlKey(int16(kmsg.DescribeLogDirs), func(q kmsg.Request) (kmsg.Response, error, bool) {
				r.KeepControl()
				resp.Version = q.GetVersion()
				return new(resp), nil, true
			})
		}
	}
	deny := func(r *rig, _ kadm.TopicDetails) {
		r.ControlKey(int16(kmsg.Metadata), func(q kmsg.Request) (kmsg.Response, error, bool) {
			r.KeepControl()
			resp := q.ResponseKind().(*kmsg.MetadataResponse)
			resp.Topics = []kmsg.MetadataResponseTopic{{Topic: new("b"), ErrorCode: kerr.TopicAuthorizationFailed.Code}}
			return resp, nil, len(q.(*kmsg.MetadataRequest).Topics) > 0
		})
	}
	brokerDown := func(_ *rig, listed kadm.TopicDetails) {
		listed["a"].Partitions[0] = kadm.PartitionDetail{Replicas: []int32{0, 7}}
	}
	for name, c := range map[string]struct {
		spoil  func(*rig, kadm.TopicDetails)
		hidden []string
		err    string
	}{
		"created after the list": {spoil: func(*rig, kadm.TopicDetails) {}},
		"denied":                 {spoil: deny, hidden: []string{"b"}},
		"without the right": {
			spoil: answer(kmsg.DescribeLogDirsResponse{ErrorCode: kerr.ClusterAuthorizationFailed.Code}),
			err:   "CLUSTER_AUTHORIZATION_FAILED",
		},
		"a broken disk": {
			spoil: answer(kmsg.DescribeLogDirsResponse{Dirs: []kmsg.DescribeLogDirsResponseDir{{ErrorCode: kerr.KafkaStorageError.Code}}}),
			err:   "STORAGE",
		},
		"no disks":         {spoil: answer(kmsg.DescribeLogDirsResponse{}), err: "don't name the cluster's topics"},
		"a broker is down": {spoil: brokerDown, err: "broker 7 is down"},
	} {
		bubble.Sub(t, name, func(t *bubble.T) {
			r := newRig(t)
			all, err := All(t.Context(), r.cl)
			require.NoError(t, err)
			delete(all.Topics, "b")
			c.spoil(r, all.Topics)
			hidden, err := Undescribable(t.Context(), r.cl, all.Topics, func(string) bool { return true })
			require.Equal(t, c.hidden, hidden)
			if c.err == "" {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, c.err)
			}
		})
	}
}

func TestSizesLeavesOutWhatIsNotTold(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		all, err := All(t.Context(), newRig(t).cl)
		require.NoError(t, err)
		sizes := all.Sizes(t.Context(), []partkey.Key{partkey.Of("a", 0), partkey.Of("absent", 0)})
		require.Len(t, sizes, 1)
		require.Positive(t, sizes[partkey.Of("a", 0)])
	})
}
