package topics

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// M6: retention.bytes has room for the hidden batches that are still there.
func TestM6RoomForHiddenBatches(t *testing.T) {
	l := &epoch.Log{Spans: []epoch.Span{
		{Kind: epoch.Mirrored, Gen: 1, VStart: 0, PStart: 10, PEnd: 110},   // 0…9 dropped, 100 visible
		{Kind: epoch.Mirrored, Gen: 2, VStart: 100, PStart: 150, PEnd: -1}, // 110…149 hidden; end not known
		{Kind: epoch.Mirrored, Gen: 3, VStart: 130, PStart: 200, PEnd: -1}, // 180…199 hidden
	}}
	require.EqualValues(t, 10+40+20, hiddenOffsets(l, 0))
	require.EqualValues(t, 40+20, hiddenOffsets(l, 60))
	require.EqualValues(t, 10+20, hiddenOffsets(l, 140))
	require.EqualValues(t, 20, hiddenOffsets(l, 160))
	require.EqualValues(t, 5, hiddenOffsets(l, 195))
	require.Zero(t, hiddenOffsets(l, 200))
	require.Zero(t, hiddenOffsets(&epoch.Log{}, 7))
	holes := &epoch.Log{Spans: []epoch.Span{{PEnd: -1}, {VStart: 500, PStart: 100}}}
	require.Zero(t, hiddenOffsets(holes, 0), "virtual offsets skipped are not dead ones")

	require.EqualValues(t, 1000, withHiddenBytes(1000, 0, 100))
	require.EqualValues(t, 1100, withHiddenBytes(1000, 1, 100), "whole segments")
	require.EqualValues(t, 1300, withHiddenBytes(1000, 300, 100))
	require.EqualValues(t, 1007, withHiddenBytes(1000, 7, 0))
}
