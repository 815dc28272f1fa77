package epoch

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// The last mirrored batch has epoch 1, and the failover comes under epoch 3.
func TestH4SpanWithoutABatchOfItsOwn(t *testing.T) {
	mirrored := &Log{Spans: []Span{{Kind: Mirrored, Gen: 1, PEpoch: 1, PEnd: -1}}, Chain: Chain{{0, 0}}}
	l, err := mirrored.OpenAtEnd(End{V: 100, P: 100, LivePEnd: 100, Leader: 3, Last: 1}, 1000)
	require.NoError(t, err)
	require.False(t, l.DeadAfter(0))

	require.Nil(t, l.NativeLost(Chain{{1, 0}, {4, 100}}, 100), "a follower that has never heard of epoch 3")
	require.Equal(t, &Repair{P: 95, PEpoch: 4}, l.NativeLost(Chain{{1, 0}, {4, 95}}, 120), "a shorter log")
	require.Equal(t, &Repair{P: 110, PEpoch: 4}, l.NativeLost(Chain{{1, 0}, {2, 95}, {4, 110}}, 120), "another tail, which stays dead")

	stale := Chain{{1, 0}, {4, 105}} // five more records of epoch 1, which the failover has never seen
	require.Nil(t, l.NativeLost(stale, 110))
	_, verdict := l.Classify(Batch{P: 100, Count: 5, PEpoch: 1})
	require.Equal(t, DeadEpoch, verdict)
	require.Equal(t, Chain{{0, 0}, {1004, 100}}, l.Joined(stale), "whoever has read epoch 1003 must go back")

	l, err = mirrored.OpenAtEnd(End{V: 100, P: 101, LivePEnd: 100, Leader: 1, Last: 1}, 1000)
	require.NoError(t, err)
	require.True(t, l.DeadAfter(0))
}

// An unclean election has truncated a closed native span, and only markers have come since.
func TestFailoverAfterATruncationIntoANativeSpan(t *testing.T) {
	l := &Log{Spans: []Span{{Kind: Native, Bump: 1000, PEnd: 2}, {Kind: Mirrored, Gen: 2, VStart: 1, PStart: 2, PEnd: -1}}, LastGen: 2}
	l, err := l.OpenAtEnd(End{V: 2, P: 2, LivePEnd: 1}, 1)
	require.NoError(t, err)
	_, verdict := l.Classify(Batch{P: 1, Count: 1})
	require.NotEqual(t, Live, verdict)
}
