package protocol

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestThinKeepsOffsetsAndTimes(t *testing.T) {
	r := NewRecoder(DefaultMaxOut)
	for name := range readBatches(t, "testdata/java_cleaned.txt") {
		b := javaBatches(t)[name]
		n := 0
		thin, err := r.Thin(b, func(RecordView) bool { n++; return n > 1 })
		require.NoError(t, err, name)
		require.True(t, thin.CheckCRC(), name)
		require.Equal(t, b.NextOffset(), thin.NextOffset(), name)
		require.Equal(t, offsetsAndTimes(t, b)[1:], offsetsAndTimes(t, thin), name)

		all, err := r.Thin(b, func(RecordView) bool { return true })
		require.NoError(t, err, name)
		require.Equal(t, b, all, name)
		none, err := r.Thin(b, func(RecordView) bool { return false })
		require.NoError(t, err, name)
		require.Nil(t, none, name)
	}
}

func TestSlicesKeepOffsetsAndTimes(t *testing.T) {
	r := NewRecoder(DefaultMaxOut)
	for name := range readBatches(t, "testdata/java_cleaned.txt") {
		b := javaBatches(t)[name]
		want := offsetsAndTimes(t, b)
		for at := b.BaseOffset(); at <= b.NextOffset(); at++ {
			got := want[:0:0]
			for _, part := range [][2]int64{{b.BaseOffset(), at}, {at, b.NextOffset()}} {
				slice, err := r.Slice(b, part[0], part[1])
				require.NoError(t, err, name)
				if slice != nil {
					require.True(t, slice.CheckCRC(), name)
					require.Equal(t, part, [2]int64{slice.BaseOffset(), slice.NextOffset()}, name)
					got = append(got, offsetsAndTimes(t, slice)...)
				}
			}
			require.Equal(t, want, got, name)
		}
		_, err := r.Slice(b, b.BaseOffset(), b.NextOffset()+1)
		require.ErrorIs(t, err, ErrCorruptBatch, name)
	}
}
