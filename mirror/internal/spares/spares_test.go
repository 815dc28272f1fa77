package spares

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/mirror/internal/batchtest"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Copies of one log have any boundaries, and a cleaner has taken any records out of them.
func TestEveryRecordThatIsLeftComesOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const end = 24
		rec := protocol.NewRecoder(protocol.DefaultMaxOut)
		from := rapid.Int64Range(0, 8).Draw(t, "from")
		whole := batchtest.Batch{N: end}.Bytes()
		offsets := func(b protocol.Batch) (out []int64) {
			require.NoError(t, rec.Records(b, func(r protocol.RecordView) bool {
				out = append(out, b.BaseOffset()+int64(r.OffsetDelta))
				return true
			}))
			return out
		}
		var want, got []int64
		cleaned := func() (out []protocol.Batch) {
			for v := int64(0); v < end; {
				next := min(v+rapid.Int64Range(1, 9).Draw(t, "size"), end)
				b, err := rec.Slice(whole, v, next)
				require.NoError(t, err)
				b, err = rec.Thin(b, func(protocol.RecordView) bool { return rapid.Bool().Draw(t, "kept") })
				require.NoError(t, err)
				v = next
				if b != nil {
					out, want = append(out, b), append(want, offsets(b)...)
				}
			}
			return out
		}
		log, stored := cleaned(), map[int64]protocol.Batch{}
		var places []Location
		for range rapid.IntRange(0, 3).Draw(t, "copies") {
			for _, b := range cleaned() {
				p := int64(len(places))
				places, stored[p] = append(places, Location{p, b.BaseOffset(), b.NextOffset()}), b
			}
		}
		w := New(places, from, func(_ context.Context, p int64) (map[int64]protocol.Batch, error) {
			return map[int64]protocol.Batch{p: stored[p], p + 1: stored[p+1]}, nil
		})
		floor := from
		emit := func(b protocol.Batch) error {
			require.GreaterOrEqual(t, b.BaseOffset(), floor, "batches don't overlap")
			floor, got = b.NextOffset(), append(got, offsets(b)...)
			return nil
		}
		for _, b := range log {
			require.NoError(t, w.Add(t.Context(), b, emit))
		}
		require.NoError(t, w.EmitUpTo(t.Context(), end, emit))
		slices.Sort(want)
		require.True(t, slices.Equal(slices.DeleteFunc(slices.Compact(want), func(v int64) bool { return v < from }), got),
			"%v, want %v", got, want)
		require.Empty(t, w.current)
		require.Empty(t, w.readAhead)
	})
}
