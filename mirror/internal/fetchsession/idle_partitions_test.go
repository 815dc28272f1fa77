package fetchsession

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
)

// keeps returns a session that keeps both of its partitions, whose last epoch is 3.
func keeps(t *testing.T) *talk {
	x := newTalk()
	for i := range x.want {
		x.want[i].Offset, x.want[i].LastEpoch = 5, 3
	}
	x.ask()
	require.NoError(t, x.Read(x.pending, ignore))
	for i := range x.want {
		require.True(t, x.AtEnd(i))
		x.MarkIdle(i)
	}
	x.want = nil
	return x
}

// hears returns what the session passes on of a response.
func (x *talk) hears(t *testing.T, parts ...PartitionResponse) (news []PartitionResponse) {
	resp := &kmsg.FetchResponse{SessionID: 42, Topics: []kmsg.FetchResponseTopic{{TopicID: [16]byte{1}, Partitions: parts}}}
	require.NoError(t, x.Read(resp, func(i int, a *PartitionResponse) {
		require.Equal(t, a.Partition, x.Requested(i).Partition)
		news = append(news, *a)
	}))
	return news
}

func TestKeptPartitionsAreNeitherNamedNorReported(t *testing.T) {
	x := keeps(t)
	req := x.ask()
	require.Empty(t, req.Topics)
	require.Empty(t, req.ForgottenTopics)
	require.Empty(t, x.hears(t, atFive(0)))
	require.Equal(t, 2, x.NumIdle())

	x.ask()
	trimmed := atFive(1)
	trimmed.LogStartOffset++
	require.Equal(t, []PartitionResponse{trimmed}, x.hears(t, trimmed))
	x.UnmarkIdle(partkey.Of("t", 0))
	require.Zero(t, x.NumIdle())
	require.ElementsMatch(t, []int32{0, 1}, x.ask().ForgottenTopics[0].Partitions)
}

func TestAFullResponseMustNameTheKeptPartitions(t *testing.T) {
	x := keeps(t)
	x.now = x.now.Add(Lifetime)
	require.Len(t, x.ask().Topics[0].Partitions, 2)
	require.Empty(t, x.hears(t, atFive(0)))
	require.Equal(t, []int{1, 1}, []int{x.NumIdle(), x.Len()})
	require.EqualValues(t, 1, x.Requested(0).Partition)
	require.False(t, x.AtEnd(0))
}

func TestRecordsWithoutTheLastEpochMustContinueIt(t *testing.T) {
	x := keeps(t)
	x.now = x.now.Add(dropEpochEvery)
	req := x.ask()
	require.Len(t, req.Topics[0].Partitions, 2)
	require.EqualValues(t, -1, req.Topics[0].Partitions[0].LastFetchedEpoch)
	same, other := atFive(0), atFive(1)
	same.HighWatermark = 6
	same.LastStableOffset = 6
	same.RecordBatches = batchtest.Batch{Base: 5, N: 1, Epoch: 3}.Bytes()
	other.HighWatermark = 6
	other.LastStableOffset = 6
	other.RecordBatches = batchtest.Batch{Base: 5, N: 1, Epoch: 4}.Bytes()
	news := x.hears(t, same, other)
	require.NotEmpty(t, news[0].RecordBatches)
	require.Empty(t, news[1].RecordBatches)

	x.want = []Partition{x.Requested(1)}
	require.EqualValues(t, 3, x.ask().Topics[0].Partitions[0].LastFetchedEpoch)
	require.NotEmpty(t, x.hears(t, other)[0].RecordBatches)
}
