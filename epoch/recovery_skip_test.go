package epoch

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSkippedOffsetsCountOnlyInAWholeLog(t *testing.T) {
	l := &Log{Spans: []Span{{Kind: Mirrored, Gen: 2, PStart: 5, VStart: 10, PEnd: -1}}, Chain: Chain{{Epoch: 1}, {Epoch: 3, Start: 11}}}
	own := Checkpoint{Gen: -1, Under: 2, Position: 12, Open: true}
	got := Recovered{Position: 10, LastEpoch: 1}
	got.Skip(l, 5, own)
	require.Equal(t, Recovered{Position: 12, LastEpoch: 3, Open: true}, got)

	got = Recovered{Position: 10, LastEpoch: 1}
	got.Skip(l, 5, Checkpoint{Gen: 1, Under: 2, Position: 12})
	require.EqualValues(t, 12, got.Position, "retention has removed the range of the last batch")

	for name, x := range map[string]struct {
		read  Recovered
		bound int64
		own   Checkpoint
	}{
		"the log is uncertain below the span": {Recovered{Position: 10}, 4, own},
		"the destination has lost its end":    {Recovered{Position: 10, Lost: true}, 5, own},
		"the log is further":                  {Recovered{Position: 13}, 5, own},
		"another generation":                  {Recovered{Position: 10}, 5, Checkpoint{Gen: -1, Under: 1, Position: 12}},
		"a mirrored batch anchors the rest":   {Recovered{Position: 10}, 5, Checkpoint{Gen: 2, Under: 2, Position: 12}},
	} {
		got := x.read
		got.Skip(l, x.bound, x.own)
		require.Equal(t, x.read, got, name)
	}
}

func TestSkippedOffsetsOutlastTheLastBatch(t *testing.T) {
	// The last batch ends at 64, and has expired. The mirror has skipped a marker, was restarted, and has then skipped up to 70.
	cp := &Checkpoint{Gen: 1, Under: 2, V: 64, ChainEnd: 64, P: 64, Position: 70}
	written := Span{Kind: Mirrored, Gen: 1, PStart: 62, VStart: 62, PEnd: 64}
	for name, x := range map[string]struct {
		later Span
		want  int64
	}{
		"in the newest range":      {Span{Kind: Mirrored, Gen: 2, PStart: 64, VStart: 65, PEnd: -1}, 70},
		"not after a truncation":   {Span{Kind: Mirrored, Gen: 3, PStart: 64, VStart: 65, PEnd: -1}, 65},
		"not below a newer range":  {Span{Kind: Mirrored, Gen: 3, PStart: 64, VStart: 80, PEnd: -1}, 80},
		"not after a clients' log": {Span{Kind: Native, PStart: 64, VStart: 65, PEnd: -1}, 65},
	} {
		l := &Log{Spans: []Span{written, x.later}, Chain: Chain{{Epoch: 1}}}
		r := l.Recover(RecoverInput{PStart: 64, PEnd: 64, Checkpoint: cp})
		_, _, reads := r.Next()
		require.False(t, reads, name)
		require.Equal(t, x.want, r.Result().Position, name)
	}
}

func TestAHiddenBatchAtTheLogStartIsNoDanger(t *testing.T) {
	chain := Chain{{Epoch: 3, Start: 8}}
	for name, x := range map[string]struct {
		v, from int64
		danger  bool
	}{
		"the log start lies inside the batch": {v: 7, from: 7},
		"the log start has passed the batch":  {v: 2, from: 2},
		"visible records lie in front of it":  {v: 2, from: 10, danger: true},
	} {
		var d DeadBehind
		d.Left(Batch{Stamped: true, V: x.v, Count: 4, Epoch: 3}, chain, x.from, 13)
		require.Equal(t, x.danger, d.Any(), name)
	}
}
