package held

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// marks is a gate for which partition 0 is safe and stable up to some offsets, and any other is not protected.
type marks struct{ safe, stable int64 }

func (*marks) Active() bool    { return true }
func (*marks) Position() int64 { return 0 }

func (*marks) Lags([16]byte, int32) bool { return false }

func (m *marks) Passes(n *zeroloss.Need) bool {
	return n.Partition != 0 || !n.Blind && n.Safe <= m.safe && n.Stable <= m.stable
}

// timeOut checks that an answer waits, and replaces it with what the client gets when it has waited in vain.
func timeOut(t *testing.T, gate *marks, r kmsg.Response) {
	t.Helper()
	a, body := &Answer{Gate: gate, Key: r.Key(), Version: r.GetVersion()}, r.AppendTo(nil)
	require.NoError(t, a.Read(body))
	require.False(t, a.Passes())
	body, err := a.Without(body)
	require.NoError(t, err)
	require.NoError(t, r.ReadFrom(body))
}

func TestAProduceWaitsForItsFirstOffset(t *testing.T) {
	for version := range protocol.MaxVersion(protocol.KeyProduce) + 1 {
		for _, waits := range []kmsg.ProduceResponseTopicPartition{{BaseOffset: 10}, {BaseOffset: -1, ErrorCode: kerr.DuplicateSequenceNumber.Code}} {
			r := &kmsg.ProduceResponse{Version: version, Topics: []kmsg.ProduceResponseTopic{{Topic: "t", Partitions: []kmsg.ProduceResponseTopicPartition{
				{BaseOffset: -1, ErrorCode: kerr.NotLeaderForPartition.Code}, {BaseOffset: 9}, waits, {Partition: 1, BaseOffset: 50},
			}}}}
			timeOut(t, &marks{safe: 10}, r)
			var codes []int16
			for _, p := range r.Topics[0].Partitions {
				codes = append(codes, p.ErrorCode)
			}
			require.Equal(t, []int16{kerr.NotLeaderForPartition.Code, 0, kerr.NotEnoughReplicasAfterAppend.Code, 0}, codes)
		}
	}
}

func TestAFetchGoesWithoutWhatIsNotSafe(t *testing.T) {
	batches := [][]byte{protocol.HoleBatch(0, 10, 0), protocol.HoleBatch(10, 20, 0), protocol.HoleBatch(20, 30, 0)}
	records := slices.Concat(slices.Concat(batches...), []byte(protocol.HoleBatch(30, 40, 0)[:20]))
	for version := int16(4); version <= protocol.MaxVersion(protocol.KeyFetch); version++ {
		for _, c := range []struct {
			gate   marks
			stable int64
			gets   int
		}{{marks{0, 0}, 40, 0}, {marks{25, 25}, 40, 2}, {marks{30, 10}, 40, 1}, {marks{20, 5}, 5, 2}} {
			part := kmsg.FetchResponseTopicPartition{HighWatermark: 40, LastStableOffset: c.stable, RecordBatches: records}
			other := part
			other.Partition = 1
			r := &kmsg.FetchResponse{Version: version, Topics: []kmsg.FetchResponseTopic{{Topic: "t", Partitions: []kmsg.FetchResponseTopicPartition{part, other}}}}
			gate := c.gate
			timeOut(t, &gate, r)
			require.Equal(t, string(slices.Concat(batches[:c.gets]...)), string(r.Topics[0].Partitions[0].RecordBatches))
			require.Equal(t, records, r.Topics[0].Partitions[1].RecordBatches)
		}
	}
}

func TestListOffsetsNamesNoOffsetBeyondTheCopy(t *testing.T) {
	for version := range protocol.MaxVersion(protocol.KeyListOffsets) + 1 {
		r := &kmsg.ListOffsetsResponse{Version: version, Topics: []kmsg.ListOffsetsResponseTopic{{Topic: "t", Partitions: []kmsg.ListOffsetsResponseTopicPartition{
			{Offset: 10, OldStyleOffsets: []int64{10}}, {Offset: 11, OldStyleOffsets: []int64{11}},
		}}}}
		timeOut(t, &marks{safe: 10}, r)
		require.Zero(t, r.Topics[0].Partitions[0].ErrorCode)
		require.True(t, kerr.IsRetriable(kerr.ErrorForCode(r.Topics[0].Partitions[1].ErrorCode)))
	}
}

func TestAShareFetchAcquiresOnlyWhatIsSafe(t *testing.T) {
	for version := range protocol.MaxVersion(protocol.KeyShareFetch) + 1 {
		for _, c := range []struct {
			gate marks
			gets []acquired
		}{{marks{0, 0}, nil}, {marks{25, 0}, []acquired{{FirstOffset: 2, LastOffset: 4}, {FirstOffset: 8, LastOffset: 19}}}} {
			records := slices.Concat(protocol.HoleBatch(0, 10, 0), protocol.HoleBatch(10, 20, 0), protocol.HoleBatch(20, 30, 0))
			part := kmsg.ShareFetchResponseTopicPartition{
				Records: records, AcquiredRecords: []acquired{{FirstOffset: 2, LastOffset: 4}, {FirstOffset: 8, LastOffset: 22}, {FirstOffset: 24, LastOffset: 29}},
			}
			other := part
			other.Partition = 1
			r := &kmsg.ShareFetchResponse{Version: version, Topics: []kmsg.ShareFetchResponseTopic{{Partitions: []kmsg.ShareFetchResponseTopicPartition{part, other}}}}
			gate := c.gate
			timeOut(t, &gate, r)
			got := r.Topics[0].Partitions
			require.ElementsMatch(t, c.gets, got[0].AcquiredRecords)
			require.NotNil(t, got[0].Records)
			require.EqualValues(t, 10*len(c.gets), endOf(got[0].Records, 0))
			require.Len(t, got[1].AcquiredRecords, 3)
		}
	}
}
