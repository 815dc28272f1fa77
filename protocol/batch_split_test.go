package protocol

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// The runs of a batch have no holes, and together they hold its records from the given offset on.
func FuzzRuns(f *testing.F) {
	seedBatches(f, func(b Batch) {
		for _, skip := range []uint8{0, 1, 255} {
			f.Add([]byte(b), skip)
		}
	})
	f.Fuzz(func(t *testing.T, in []byte, skip uint8) {
		b, ok := firstBatch(in)
		if !ok {
			return
		}
		b.SetBase(100, 7)
		from := 100 + int64(skip)
		list := func(b Batch, from int64, into *[]string) error {
			return NewRecoder(2*fuzzLimit).Records(b, func(r RecordView) bool {
				if at := b.BaseOffset() + int64(r.OffsetDelta); at >= from {
					*into = append(*into, fmt.Sprintf("%d %d %#v %#v %x", at, b.Timestamp(r), r.Key, r.Value, r.Headers))
				}
				return true
			})
		}
		var want, got []string
		if list(b, from, &want) != nil {
			return
		}
		require.NoError(t, NewRecoder(2*fuzzLimit).Runs(b, from, func(run Batch) error {
			require.True(t, run.CheckCRC())
			require.False(t, run.HasHoles())
			return list(run, 0, &got)
		}))
		require.Equal(t, want, got)
	})
}
