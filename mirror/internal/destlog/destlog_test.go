package destlog

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A former source keeps its records on disk for a while after the other side has deleted them. They must not count as
// records of its own, which would refuse every later start.
func TestRecordsBelowTheLogStartAreNotVisible(t *testing.T) {
	l := &epoch.Log{Spans: []epoch.Span{{Kind: epoch.Native, PStart: 2, VStart: 10}}, Start: 13}
	require.True(t, hasVisibleNative(l, Ends{End: 6}))
	l.Start = 14
	require.False(t, hasVisibleNative(l, Ends{End: 6}))
}

// broker is a leader with one log. Each response to a Fetch has at most two batches.
type broker struct {
	batches []protocol.Batch
	epoch   int32
}

func (b *broker) ends() Ends {
	if len(b.batches) == 0 {
		return Ends{}
	}
	end := b.batches[len(b.batches)-1].NextOffset()
	return Ends{End: end, Bound: end}
}

// write appends a client's batch.
func (b *broker) write(x batchtest.Batch) protocol.Batch {
	x.Base, x.Epoch = b.ends().End, b.epoch
	b.batches = append(b.batches, x.Bytes())
	return b.batches[len(b.batches)-1]
}

// mirror appends two mirrored records from virtual offset v on.
func (b *broker) mirror(t *testing.T, gen int16, v int64, hole uint8) {
	t.Helper()
	at := b.ends().End
	x := b.write(batchtest.Batch{N: 2, MaxTS: 1 + v})
	require.NoError(t, x.WriteStamp(protocol.Stamp{V: v, Gen: gen, Hole: hole}))
	x.SetBase(at, b.epoch)
}

func (*broker) Version(_, _, hi int16) (int16, error) { return min(hi, 12), nil }

func (b *broker) Request(_ context.Context, req kmsg.Request) (kmsg.Response, error) {
	switch req := req.(type) {
	case *kmsg.FetchRequest:
		a, n := kmsg.NewFetchResponseTopicPartition(), 0
		a.HighWatermark, a.LastStableOffset = b.ends().End, b.ends().End
		for _, x := range b.batches {
			if x.NextOffset() > req.Topics[0].Partitions[0].FetchOffset && n < 2 {
				a.RecordBatches, n = append(a.RecordBatches, x...), n+1
			}
		}
		return &kmsg.FetchResponse{
			Version: req.Version,
			Topics:  []kmsg.FetchResponseTopic{{Topic: "t", Partitions: []kmsg.FetchResponseTopicPartition{a}}},
		}, nil
	case *kmsg.OffsetForLeaderEpochRequest:
		a := kmsg.OffsetForLeaderEpochResponseTopicPartition{LeaderEpoch: req.Topics[0].Partitions[0].LeaderEpoch}
		for _, x := range b.batches {
			if x.PartitionLeaderEpoch() <= a.LeaderEpoch {
				a.EndOffset = x.NextOffset()
			}
		}
		return &kmsg.OffsetForLeaderEpochResponse{
			Topics: []kmsg.OffsetForLeaderEpochResponseTopic{
				{Topic: "t", Partitions: []kmsg.OffsetForLeaderEpochResponseTopicPartition{a}},
			},
		}, nil
	}
	return nil, errors.ErrUnsupported
}

// twoGenerations returns this log:
//
//	physical  0 1  2 3  4 5   6 7   8 9
//	virtual   10   12   dead  14    20
//	gen       1    1    1     2     2
func twoGenerations(t *testing.T) (*Reader, *broker, *epoch.Log) {
	t.Helper()
	b := &broker{}
	b.mirror(t, 1, 10, 0)
	b.mirror(t, 1, 12, 0)
	b.mirror(t, 1, 14, 0)
	b.mirror(t, 2, 14, 0)
	b.mirror(t, 2, 20, 4)
	return &Reader{Topic: "t"}, b, &epoch.Log{
		Spans: []epoch.Span{
			{Kind: epoch.Mirrored, Gen: 1, VStart: 10, PEnd: 4},
			{Kind: epoch.Mirrored, Gen: 2, PStart: 6, VStart: 14, PEnd: -1},
		},
		Chain: epoch.Chain{{Start: 10}}, Start: 10, LastGen: 2,
	}
}

func TestOffsetsAreTranslatedBothWays(t *testing.T) {
	d, b, l := twoGenerations(t)
	for v, want := range map[int64]int64{10: 0, 13: 3, 14: 6, 17: 8, 21: 9, 22: 10} {
		at, err := d.PhysicalAt(t.Context(), b, l, conns.Leader{}, b.ends(), v)
		require.NoError(t, err)
		require.Equal(t, want, at, "virtual offset %d", v)
	}
	for at, want := range map[int64]int64{0: 10, 3: 13, 5: 14, 7: 15, 9: 21} {
		v, err := d.VirtualAt(t.Context(), b, l, conns.Leader{}, b.ends(), at)
		require.NoError(t, err)
		require.Equal(t, want, v, "physical offset %d", at)
	}
	for v, want := range map[int64]int64{11: 10, 12: 12, 15: 14, 17: 17, 21: 20} {
		base, err := d.RoundDown(t.Context(), b, l, conns.Leader{}, 10, 22, v)
		require.NoError(t, err)
		require.Equal(t, want, base, "a cut at %d", v)
	}
}

func TestRereadFindsTheLastVisibleBatch(t *testing.T) {
	d, b, l := twoGenerations(t)
	b.mirror(t, 1, 16, 0) // a former owner's late write
	b.write(batchtest.Batch{N: 1})
	b.write(batchtest.Batch{N: 1, PID: 7, Control: true})
	got, err := d.Reread(t.Context(), b, l, conns.Leader{}, b.ends(), nil, WriteHistory{Unsure: -1})
	require.NoError(t, err)
	require.Equal(t, []int64{22, 22, 10, 21}, []int64{got.VEnd, got.Position, got.LivePEnd, got.LastTS})
	require.Equal(t, 1, got.Foreign, "a marker is nobody's record")
	require.True(t, got.NewGeneration, "a former owner may still write")
}

func TestRereadLeavesOutAWriteOfUnknownOutcome(t *testing.T) {
	d, b, l := twoGenerations(t)
	own := WriteHistory{Known: true, Tail: Tail{VEnd: 16, ChainEnd: 16, P: 8, Position: 18, Gen: 2, Under: 2}, Unsure: 8}
	got, err := d.Reread(t.Context(), b, l, conns.Leader{}, Ends{End: 10, Bound: 8}, nil, own)
	require.NoError(t, err)
	require.Equal(t, []int64{16, 18, 8}, []int64{got.VEnd, got.Position, got.Anchor.P})
	require.True(t, got.NewGeneration)
}

func TestRereadGoesBackToAnEarlierTailAfterALoss(t *testing.T) {
	d, b, l := twoGenerations(t)
	b.batches = b.batches[:4]
	own := WriteHistory{
		Known: true, Tail: Tail{VEnd: 22, ChainEnd: 22, P: 10, Position: 22, Gen: 2}, Unsure: -1,
		Recent: []Tail{{VEnd: 16, ChainEnd: 16, P: 8, Position: 18, Gen: 2}},
	}
	got, err := d.Reread(t.Context(), b, l, conns.Leader{Epoch: 1}, b.ends(), nil, own)
	require.NoError(t, err)
	require.Equal(t, []int64{16, 16, 8}, []int64{got.VEnd, got.Position, got.Anchor.P})
}

func TestAHiddenBatchNeedsAVisibleCopy(t *testing.T) {
	d, b, l := twoGenerations(t)
	for position, ahead := range map[int64]int{14: 1, 16: 0} {
		r := epoch.Recovered{Position: position}
		require.NoError(t, d.FindAbandonedWrites(t.Context(), b, l, conns.Leader{}, b.ends(), 0, &r))
		require.Equal(t, ahead, r.Dead.SameAhead, "mirrored up to %d", position)
	}
}

func TestBrokerChain(t *testing.T) {
	d, b := &Reader{Topic: "t"}, &broker{}
	for _, b.epoch = range []int32{0, 0, 3} {
		b.write(batchtest.Batch{N: 2})
	}
	chain, err := d.BrokerEpochs(t.Context(), b, conns.Leader{Epoch: 5}, 0, b.ends())
	require.NoError(t, err)
	require.Equal(t, epoch.Chain{{Epoch: 0, Start: 0}, {Epoch: 3, Start: 4}, {Epoch: 5, Start: 6}}, chain)
}

func TestTransactionsAroundAnOffset(t *testing.T) {
	d, b := &Reader{Topic: "t"}, &broker{}
	for _, x := range []batchtest.Batch{{PID: 1, Txn: true}, {PID: 1, Control: true}, {PID: 1, Txn: true}, {}, {PID: 1, Control: true}} {
		x.N = 1
		b.write(x)
	}
	first, err := d.SpanningTxns(t.Context(), b, conns.Leader{}, b.ends(), 4)
	require.NoError(t, err)
	require.Equal(t, map[int64]int64{1: 2}, first)
	for v, want := range map[int64]bool{3: false, 4: true} {
		only, err := d.OnlyMarkers(t.Context(), b, conns.Leader{}, &epoch.Span{Kind: epoch.Native}, v, 5)
		require.NoError(t, err)
		require.Equal(t, want, only, "from %d on", v)
	}
}
