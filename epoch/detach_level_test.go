package epoch

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// filled is a stopped log that is 910 offsets ahead at the brokers, because it was filled to 1000 and had 10 holes.
func filled() *Log {
	return &Log{
		Spans: []Span{
			{Kind: Mirrored, Gen: 1, VStart: 80, PStart: 1000, PEpoch: 1, PEnd: 1010},
			{Kind: Native, VStart: 100, PStart: 1010, PEpoch: 1, Bump: 50, PEnd: -1},
		},
		Chain: Chain{{Epoch: 7, Start: 80}, {Epoch: 51, Start: 100}}, Start: 80, Bump: 50, MaxEpoch: 51, LastGen: 1,
	}
}

func TestLevelKeepsEveryRecordInPlace(t *testing.T) {
	was := filled()
	broker := Chain{{Epoch: 1, Start: 1010}, {Epoch: 3, Start: 1015}, {Epoch: 4, Start: 1020}}
	l, err := was.Level(1020, broker)
	require.NoError(t, err)
	require.Equal(t, filled(), was)
	require.Equal(t, [3]int64{0, 110, 1020}, [3]int64{l.Lead(), l.Skipped(), l.NativeEnd(1020)})
	require.Equal(t, was.Shown(4), l.Shown(4))
	for _, b := range []Batch{
		{P: 1000, Count: 10, PEpoch: 1, Stamped: true, V: 80, Gen: 1, Epoch: 7},
		{P: 1010, Count: 5, PEpoch: 1},
		{P: 1015, Count: 5, PEpoch: 3},
	} {
		before, _ := was.Classify(b)
		after, verdict := l.Classify(b)
		require.Equal(t, Live, verdict)
		require.Equal(t, before, after)
	}
	at, verdict := l.Classify(Batch{P: 1020, Count: 2, PEpoch: 4})
	require.Equal(t, Live, verdict)
	require.Equal(t, Placed{Span: 2, P: 1020, PEnd: 1022, V: 1020, VEnd: 1022, Epoch: 54}, at)
	for p, v := range map[int64]int64{900: 100, 1012: 102, 1019: 109, 1020: 1020, 1021: 1021} {
		require.Equal(t, v, l.NativeAt(p), p)
	}
	require.Nil(t, l.NativeLost(broker, 1022))
	require.NotNil(t, l.NativeLost(Chain{
		{Epoch: 1, Start: 1010},
		{Epoch: 5, Start: 1015},
	}, 1030), "an unclean election has replaced records below the level")

	again, err := l.Level(1030, broker)
	require.NoError(t, err)
	require.Same(t, l, again)
}

func TestLevelWithoutAWriteSinceTheFailover(t *testing.T) {
	l, err := filled().Level(1010, nil)
	require.NoError(t, err)
	require.Len(t, l.Spans, 2)
	require.Nil(t, l.Continued())
	require.Equal(t, [3]int64{0, 100, 1010}, [3]int64{l.Lead(), l.Skipped(), l.NativeEnd(1010)})

	unknown := filled()
	unknown.Spans[0].PEnd = -1
	_, err = unknown.Level(1010, nil)
	require.ErrorContains(t, err, "write one record")
}

func TestLevelKeepsTruncatedRecordsHidden(t *testing.T) {
	for _, kind := range []Kind{Mirrored, Native} {
		// The span had 10 visible records when it was closed, and a truncation has left 4.
		l := &Log{Spans: []Span{{Kind: kind, Gen: 1, PEnd: 10}, {Kind: Mirrored, Gen: 2, VStart: 4, PStart: 10, PEnd: -1}}, LastGen: 2}
		l, err := l.OpenAtEnd(End{V: 4, P: 10, LivePEnd: 4}, 1)
		require.NoError(t, err)
		l, err = l.Level(10, nil)
		require.NoError(t, err)
		require.EqualValues(t, 4, l.Spans[0].PEnd, kind)
	}
}

func TestLevelNeverGoesBack(t *testing.T) {
	l := filled()
	l.Spans[1].VStart = 1011
	_, err := l.Level(1020, nil)
	require.ErrorContains(t, err, "1 offsets behind")
}
