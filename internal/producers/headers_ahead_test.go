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
	first := table.Unsent()
	require.True(t, table.Holds(1))

	table.Observe(oneRecord(2, -1, -1))
	table.Observe(oneRecord(3, 7, 2))
	table.Stored()
	require.False(t, table.Holds(3), "a batch without a producer needs no header")
	require.True(t, table.Holds(4))

	table.Failed(first, true)
	require.False(t, table.Holds(4))
	require.Len(t, table.Unsent().Producers[7].Batches, 3)
}

func TestW3TheNextOwnerLearnsOnlyWhatTheSourceStillHas(t *testing.T) {
	var first, second Table
	saved := Set{}
	first.SaveAhead(func() {})
	for n := range int32(3) {
		first.Observe(oneRecord(int64(n), 7, n))
	}
	saved.Apply(first.Unsent())
	first.Observe(oneRecord(2, -1, -1)) // the source has lost its last batch
	saved.Apply(first.Unsent())

	second.Observe(oneRecord(3, 8, 0))
	second.Learn(saved)
	stop := second.Stop(1, 4)
	for sequence, want := range []bool{true, true, false} {
		_, written := stop.Written(oneRecord(0, 7, int32(sequence)))
		require.Equal(t, want, written, sequence)
	}
}
