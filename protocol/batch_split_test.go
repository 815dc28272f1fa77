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

func TestPartsYieldEachRecordOnce(t *testing.T) {
	r, sizer := NewRecoder(DefaultMaxOut), NewRecoder(DefaultMaxOut)
	for name, b := range javaBatches(t) {
		if b.IsControl() || b.NumRecords() < 2 {
			continue
		}
		whole, err := r.PlainSize(b)
		require.NoError(t, err, name)
		for _, limit := range []int{1, whole / 2, whole - 1, whole} {
			for _, oneAtATime := range []bool{false, true} {
				got := offsetsAndTimes(t, b)[:0]
				for at := b.BaseOffset(); at < b.NextOffset(); {
					require.NoError(t, r.Parts(b, at, limit, func(part Batch) bool {
						require.True(t, part.CheckCRC(), name)
						size, err := sizer.PlainSize(part)
						require.NoError(t, err, name)
						require.True(t, size <= limit || part.NumRecords() == 1, "%s: %d bytes", name, size)
						got = append(got, offsetsAndTimes(t, part)...)
						at = part.NextOffset()
						return !oneAtATime
					}))
				}
				require.Equal(t, offsetsAndTimes(t, b), got, name)
			}
		}
		var last []Batch
		require.NoError(t, r.Parts(b, b.NextOffset()-1, 1, func(part Batch) bool {
			last = append(last, part)
			return true
		}))
		require.Len(t, last, 1, name)
		require.EqualValues(t, 1, last[0].NumRecords(), "%s: also if the batch ends in a hole", name)
		require.Equal(t, b.NextOffset(), last[0].NextOffset(), name)
	}
}
