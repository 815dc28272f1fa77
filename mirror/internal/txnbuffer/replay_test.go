package txnbuffer

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/test/histories"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// replayed is the transaction buffer that the owner of a protected partition makes of a spool, or nil.
func replayed(spool []Entry, start Start) *Buffer {
	r := Replay{Pool: &kconn.Pool{}, Budget: &Budget{}, Start: start, PreferLongest: true}
	for again := true; again; again = r.Restart() {
		for at, e := range spool {
			r.Add(e, int64(at))
		}
	}
	return r.Result()
}

// Z3: what any owner has called safe comes back from the spool alone, however the owners have followed each other.
func TestZ3OwnersShareASpool(t *testing.T) {
	histories.Check(t, func(t *rapid.T) {
		var (
			log                source
			spool              []Entry
			late               []Entry // what evicted owners had under way
			position, promised int64
		)
		at := func() Start { return Start{Offset: position, Floor: position} }
		begin := func() *Buffer { return New(&kconn.Pool{}, &Budget{}, at(), false) }
		w := begin()
		t.Repeat(map[string]func(*rapid.T){
			"fetch": func(t *rapid.T) {
				for _, n := range rapid.SliceOfN(rapid.Int64Range(0, 11), 0, 3).Draw(t, "events") {
					log = append(log, event{producer: n/4 - 1, marker: n >= 4 && n%4 >= 2, commit: n%4 == 3})
				}
				require.True(t, w.Add(log.answer(w.End(), rapid.IntRange(1, 4).Draw(t, "batches"), !w.ReachedStable()), time.Time{}))
			},
			"write through": func(*rapid.T) {
				if e, ok := w.NextEntry(); ok {
					w.MarkSpooled(e, int64(len(spool)))
					spool, promised = append(spool, e), max(promised, e.Next)
				}
			},
			"copy": func(t *rapid.T) {
				_, position = read(w, spool, position, min(w.Limit(), position+rapid.Int64Range(1, 2).Draw(t, "offsets")))
				w.Trim(at())
			},
			"begin again": func(*rapid.T) { w = begin() },
			"evict": func(t *rapid.T) {
				if e, ok := w.NextEntry(); ok {
					late = append(late, e)
				}
				w = replayed(spool, at())
				if w == nil {
					w = begin()
				}
				if rapid.Bool().Draw(t, "lands") {
					spool, late = append(spool, late...), nil
				}
			},
			"": func(t *rapid.T) {
				if promised <= position {
					return
				}
				got := replayed(spool, at())
				require.NotNil(t, got)
				require.GreaterOrEqual(t, got.End(), promised)
				offsets, _ := read(got, spool, position, got.End())
				want := slices.DeleteFunc(log[:got.End()].committed(), func(offset int64) bool { return offset < position })
				require.Subset(t, offsets, want)
				require.Subset(t, log.committed(), offsets)
			},
		})
	})
}

// plain returns an entry of plain records from an offset on, with their leader epochs.
func plain(from int64, before int32, epochs ...int32) Entry {
	e := Entry{Floor: from, From: from, Next: from, Epoch: before}
	for _, epoch := range epochs {
		b := protocol.Batch(event{producer: -1}.batch(int(e.Next)))
		b.SetBase(e.Next, epoch)
		e.Batches, e.Next = append(e.Batches, b...), e.Next+1
	}
	return e
}

func TestZ3EntriesThatDontFollowEachOther(t *testing.T) {
	first := plain(0, -1, 0, 0)
	for name, x := range map[string]struct {
		spool  []Entry
		epochs []int32
	}{
		"a late one, and a longer one at the same offset": {
			[]Entry{first, plain(2, 0, 0), plain(2, 0, 0, 0), plain(4, 0, 0)},
			[]int32{0, 0, 0, 0, 0},
		},
		"a late one, and shorter ones at the same offset": {
			[]Entry{first, plain(2, 0, 0, 0), plain(2, 0, 0), plain(3, 0, 0, 0)},
			[]int32{0, 0, 0, 0, 0},
		},
		"a new beginning, and then the window before": {[]Entry{first, plain(0, -1, 0), plain(2, 0, 0)}, []int32{0, 0, 0}},
		"a late one of an abandoned branch": {
			[]Entry{first, plain(2, 0, 0, 0, 0), plain(2, 0, 1), plain(3, 1, 1)},
			[]int32{0, 0, 1, 1},
		},
		"one behind a gap": {[]Entry{first, plain(3, 0, 0)}, []int32{0, 0}},
	} {
		w := replayed(x.spool, Start{Epoch: -1})
		var epochs []int32
		for at := int64(0); at < w.End(); {
			batches, _, missing := w.Read(at, w.End(), 1000)
			if missing != nil {
				w.Load(*missing, x.spool[missing.At].Batches)
			}
			for _, b := range batches {
				epochs, at = append(epochs, b.PartitionLeaderEpoch()), b.NextOffset()
			}
		}
		require.Equal(t, x.epochs, epochs, name)
	}
}

func TestReplayRefusesAnotherBranch(t *testing.T) {
	entry := Entry{From: 0, Next: 2, Epoch: -1, Batches: source{{producer: -1}, {producer: -1}}.answer(0, 2, false).Records}
	require.True(t, (&Replay{Start: Start{Offset: 1, Epoch: 0}}).Add(entry, 0))
	require.False(t, (&Replay{Start: Start{Offset: 1, Epoch: 1}}).Add(entry, 0))
}

// Whatever lies in the spool, reading the transaction buffer that is made of it comes to an end.
func FuzzReplay(f *testing.F) {
	f.Add(int64(0), int64(3), source{{producer: 1}, {producer: -1}, {producer: 1, marker: true}}.answer(0, 3, false).Records)
	f.Add(int64(0), int64(9), []byte(protocol.HoleBatch(4, 9, 0)))
	f.Fuzz(func(t *testing.T, from, next int64, batches []byte) {
		r, e := Replay{Budget: &Budget{}}, Entry{From: from, Next: next, Batches: batches}
		if r.Add(e, 0) {
			_, end := read(r.Result(), []Entry{e}, 0, next)
			require.Equal(t, next, end)
		}
	})
}
