package txnbuffer

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// gated has two committed transactions, a plain record and two open transactions.
func gated(t *testing.T) *Buffer {
	s := source{
		{producer: 1},
		{producer: 1, marker: true, commit: true},
		{producer: 2},
		{producer: 2, marker: true, commit: true},
		{producer: -1},
		{producer: 3},
		{producer: 4},
	}
	w := New(&kconn.Pool{}, &Budget{Limit: 1 << 20}, Start{Epoch: -1}, true)
	a := s.answer(0, len(s), false)
	t.Cleanup(w.Close)
	a.NeedsRelease = true
	require.True(t, w.Add(a, time.Time{}))
	return w
}

func TestAMarkerReleasesNothingBeforeTheJournalDoes(t *testing.T) {
	w := gated(t)
	e, _ := w.NextEntry()
	w.MarkSpooled(e, 0)
	replay := Replay{Pool: &kconn.Pool{}, Budget: &Budget{}, Start: Start{Epoch: -1}, NeedsRelease: true}
	require.True(t, replay.Add(e, 0))
	ended := w.Unreleased()
	require.Equal(t, ended, replay.Result().Unreleased(), "the next owner waits too")
	for i, limit := range []int64{0, 2, 5} {
		w.Release(ended[:i])
		_, stable := w.SpoolProgress()
		require.Equal(t, []int64{limit, limit}, []int64{w.Limit(), stable})
	}
}

func TestAFailoverGoesByTheJournalAndNotByMarkers(t *testing.T) {
	w := gated(t)
	w.ResolveTxns(func(r zeroloss.LoggedTxn, _ int64) bool { return r.Producer%2 == 1 })
	offsets, _ := read(w, nil, 0, w.End())
	require.Equal(t, []int64{0, 4, 5}, offsets)
	require.Equal(t, []epoch.Txn{{Producer: 2, First: 2}, {Producer: 4, First: 6}}, w.Open())
}
