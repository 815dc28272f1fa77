package producers

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/protocol"
)

func oneRecord(offset, producer int64, sequence int32) protocol.Batch {
	return (&kmsg.RecordBatch{
		FirstOffset:   offset,
		Length:        49,
		Magic:         2,
		ProducerID:    producer,
		FirstSequence: sequence,
		NumRecords:    1,
	}).AppendTo(nil)
}

func TestW3NoBatchGoesBeforeItsHeader(t *testing.T) {
	var table Table
	wakes := 0
	table.SaveAhead(func() { wakes++ })
	table.Observe(oneRecord(0, 7, 0))
	table.Observe(oneRecord(1, 7, 1))
	require.Equal(t, 1, wakes)
	first := table.TakeUnsent()
	require.True(t, table.MustWait(1))

	table.Observe(oneRecord(2, -1, -1))
	table.Observe(oneRecord(3, 7, 2))
	table.StoreSucceeded()
	require.False(t, table.MustWait(3), "a batch without a producer needs no header")
	require.True(t, table.MustWait(4))

	table.StoreFailed(first, true)
	require.False(t, table.MustWait(4))
	require.Len(t, table.TakeUnsent().Producers[7].Batches, 3)
}

func TestW3TheNextOwnerLearnsOnlyWhatTheSourceStillHas(t *testing.T) {
	var first, second Table
	saved := Set{}
	first.SaveAhead(func() {})
	for n := range int32(3) {
		first.Observe(oneRecord(int64(n), 7, n))
	}
	saved.Apply(first.TakeUnsent())
	first.Observe(oneRecord(2, -1, -1)) // the source has lost its last batch
	saved.Apply(first.TakeUnsent())

	second.Observe(oneRecord(3, 8, 0))
	second.AddEarlier(saved)
	stop := second.FailoverState(1, 4)
	for sequence, want := range []bool{true, true, false} {
		_, written := stop.MirroredOffset(oneRecord(0, 7, int32(sequence)))
		require.Equal(t, want, written, sequence)
	}
}
