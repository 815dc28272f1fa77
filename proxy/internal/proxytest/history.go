package proxytest

import (
	"fmt"
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// LiveRecord is a record that clients are to see, and the physical batch it
// lies in.
type LiveRecord struct {
	V     int64
	Epoch int32
	Time  int64
	Value string
	Batch int64 // virtual base of its batch
	End   int64 // virtual end of its batch
	P     int64 // physical base of its batch
	Gone  bool  // of an aborted transaction
}

// History plays the owner of one mirror partition: what it does to the physical
// log, to the ledger's log, and to what clients are to see.
type History struct {
	t     require.TestingT
	Log   *epoch.Log
	Part  *Partition
	Live  []LiveRecord
	VEnd  int64 // of the last live batch, or where the span began
	Chain int64 // where the next hole counts from
	PEnd  int64 // physical end of the last live batch
	Src   int32
	Time  int64

	Old  []protocol.Batch         // live ones as they were sent, for late copies
	Next map[int16]protocol.Stamp // what the owner of an older generation had still in flight

	Native  bool // STOPPED
	Lost    bool // the log was cut below the native span, and the owner has not ruled yet
	saved   *ledger.Checkpoint
	Markers []int64 // virtual offsets of transaction markers in native spans
	Pids    int64
}

// NewHistory begins a history under the destination's leader epoch 5.
func NewHistory(t require.TestingT, part *Partition) *History { return NewHistoryAt(t, part, 5) }

// NewHistoryAt begins under the destination's leader epoch pe.
func NewHistoryAt(t require.TestingT, part *Partition, pe int32) *History {
	l, err := (&epoch.Log{Bump: 10}).Restart(0, 0, pe, 1)
	require.NoError(t, err)
	l = l.WithEpoch(3, 0)
	part.Epoch = pe
	return &History{t: t, Log: l, Part: part, Src: 3, Time: 1000, Next: map[int16]protocol.Stamp{}}
}

// Gen returns the generation of the open span.
func (h *History) Gen() int16 { return h.Log.Open().Gen }

// Append mirrors a batch of n records, hole offsets behind the last.
func (h *History) Append(n int, hole int64) {
	v := h.VEnd + hole
	h.Put(Dense(h.t, v, n, h.Time), v, int64(n), 0)
}

// AppendHoles mirrors a batch that has holes inside: first and last of the
// given deltas, renumbered.
func (h *History) AppendHoles(hole int64, last int32, deltas ...int32) {
	v := h.VEnd + hole
	var recs []Record
	for i, d := range deltas {
		recs = append(recs, Record{d, h.Time + int64(i), fmt.Sprint(v + int64(d))})
	}
	b, err := protocol.Densify(Batch(h.t, v, last, recs...), false, 1<<20)
	require.NoError(h.t, err)
	h.Put(b, v, int64(last)+1, epoch.FlagRenumbered, deltas...)
}

// Put stamps b and appends it as the live batch for vcount offsets from v on.
func (h *History) Put(b protocol.Batch, v, vcount int64, flags uint8, deltas ...int32) {
	count := int64(b.LastOffsetDelta()) + 1
	Stamp(h.t, b, protocol.Stamp{V: v, Hole: uint8(min(v-h.Chain, 255)), Flags: flags, Gen: h.Gen(), Epoch: h.Src})
	h.Log = h.Log.WithEpoch(h.Src, v)
	if h.Src > h.Log.Shown(h.Part.Epoch) { // nothing is appended before the bump is in the ledger
		h.Log = h.Log.Raised(h.Src, h.Part.Epoch, epoch.FenceHeadroom)
	}
	h.Old = append(h.Old, slices.Clone(b))
	p := h.Part.Put(b)
	if deltas == nil {
		for i := range int32(count) {
			deltas = append(deltas, i)
		}
	}
	for i, d := range deltas {
		ts := h.Time
		if flags&epoch.FlagRenumbered != 0 {
			ts += int64(i)
		}
		h.Live = append(h.Live, LiveRecord{
			V:     v + int64(d),
			Epoch: h.Src,
			Time:  ts,
			Value: fmt.Sprint(v + int64(d)),
			Batch: v,
			End:   v + vcount,
			P:     p,
		})
	}
	h.VEnd = v + vcount
	h.Chain = v + count
	h.PEnd = p + count
}

// Foreign simulates that somebody writes past Lockstep.
func (h *History) Foreign(n int) { h.Part.Put(Dense(h.t, 7_000_000, n, h.Time)) }

// Late simulates that a write that an older owner had in flight lands.
func (h *History) Late(gen int16, n int) {
	s := h.Next[gen]
	h.Part.Put(Stamp(h.t, Dense(h.t, s.V, n, h.Time), s))
}

// Again simulates that a write of an older owner that was answered with a time-out lands once
// more. (An owner itself never sends anything twice in one generation.)
func (h *History) Again(i int) {
	if s, _ := h.Old[i].ReadStamp(); s.Gen != h.Gen() {
		h.Part.Put(slices.Clone(h.Old[i]))
	}
}

// TakeOver opens a new generation at the virtual end.
func (h *History) TakeOver() { h.Cut(h.VEnd) }

// Elect simulates that the destination's leader changes, and with it the generation.
func (h *History) Elect() {
	h.Part.Lead(h.Part.Epoch + 1)
	h.TakeOver()
}

// Cut to t, a batch's base or the end.
func (h *History) Cut(t int64) {
	h.Next[h.Gen()] = protocol.Stamp{V: h.VEnd, Hole: uint8(min(h.VEnd-h.Chain, 255)), Gen: h.Gen(), Epoch: h.Src}
	gen, err := h.Log.NextGeneration(nil)
	require.NoError(h.t, err)
	cut := h.Log.Cut
	if t < h.VEnd {
		cut = h.Log.CutLive
	}
	h.Live = slices.DeleteFunc(h.Live, func(r LiveRecord) bool { return r.V >= t })
	// Where live batches end: behind the last one that stays.
	h.PEnd = 0
	if n := len(h.Live); n > 0 {
		for _, b := range h.Part.Batches {
			if b.BaseOffset() == h.Live[n-1].P {
				h.PEnd = b.NextOffset()
			}
		}
	}
	l, err := cut(t, h.Part.End(), h.Part.Epoch, gen)
	if err != nil { // a second span at the same place: write something between
		h.Foreign(1)
		l, err = cut(t, h.Part.End(), h.Part.Epoch, gen)
		require.NoError(h.t, err)
	}
	h.Log = l.WithLiveEnd(h.PEnd)
	h.VEnd = h.Log.Open().VStart
	h.Chain = h.VEnd
}

// Lose simulates that the destination loses its last n batches in an unclean election; the
// owner finds out, and goes on behind the last live batch that is left.
func (h *History) Lose(n int) {
	h.Part.Truncate(n)
	end := h.Part.End()
	h.Live = slices.DeleteFunc(h.Live, func(r LiveRecord) bool { return r.P >= end })
	h.Part.Lead(h.Part.Epoch + 1)
	vend := h.Log.Spans[0].VStart
	if n := len(h.Live); n > 0 {
		vend = h.Live[n-1].End
	}
	h.Cut(vend)
}

// Gap simulates that a batch lands although the one before it was lost; the owner has not
// ruled yet.
func (h *History) Gap() {
	v := h.VEnd + 2
	h.Part.Put(Stamp(h.t, Dense(h.t, v, 2, h.Time), protocol.Stamp{V: v, Gen: h.Gen(), Epoch: h.Src}))
	h.Log = h.Log.WithEpoch(h.Src, v)
}

// Retain drops what lies below physical offset p.
func (h *History) Retain(p int64) {
	h.Part.Start = p
	h.Part.Batches = slices.DeleteFunc(h.Part.Batches, func(b protocol.Batch) bool { return b.NextOffset() <= p })
	h.Live = slices.DeleteFunc(h.Live, func(r LiveRecord) bool { return r.P < p })
}

// Bases are the virtual offsets at which the log may be cut.
func (h *History) Bases() []int64 {
	out := []int64{h.VEnd}
	for _, v := range h.Markers { // between what a transaction wrote and its end
		if n := len(h.Live); n > 0 && v >= h.Live[0].Batch && v < h.VEnd {
			out = append(out, v)
		}
	}
	for _, r := range h.Live {
		out = append(out, r.Batch)
	}
	return slices.Compact(slices.Sorted(slices.Values(out)))
}

// Start of what clients see.
func (h *History) Start() int64 {
	if h.Part.Start <= h.Log.Spans[0].PStart {
		return max(h.Log.Start, h.Log.Spans[0].VStart)
	}
	if o := h.Log.Open(); h.Native && h.Part.Start >= o.PStart {
		return h.Part.Start - o.PStart + o.VStart
	}
	for _, b := range h.Part.Batches {
		at, live := h.place(b)
		if live {
			return max(h.Log.Start, at.V)
		}
	}
	if h.Native {
		return h.Log.Open().VStart
	}
	return h.VEnd
}

// Checkpoint is what the owner would have written now.
func (h *History) Checkpoint() *ledger.Checkpoint {
	if h.Native {
		return h.saved
	}
	return &ledger.Checkpoint{
		Topic:    "m",
		Lineage:  "a",
		Gen:      h.Gen(),
		Under:    h.Gen(),
		V:        h.End(),
		ChainEnd: h.Chain,
		P:        max(h.PEnd, h.Log.Open().PStart),
		Position: h.VEnd,
		EndShown: h.VEnd,
	}
}

// End of the last live batch, which may be a transaction's marker that a loss or
// a cut has left as the last.
func (h *History) End() int64 {
	if h.Native {
		return h.VEnd
	}
	end := int64(-1)
	if n := len(h.Live); n > 0 {
		end = h.Live[n-1].End
	}
	for _, b := range h.Part.Batches {
		if !b.IsControl() {
			continue
		}
		if at, live := h.place(b); live {
			end = max(end, at.VEnd)
		}
	}
	if end < 0 {
		return h.VEnd
	}
	return end
}

// LoseAndMirrorAgain is lose followed by what the owner then does: the same
// source records once more, in a new generation.
func (h *History) LoseAndMirrorAgain(n int) {
	before := slices.Clone(h.Live)
	h.Lose(n)
	src := h.Src
	for i := len(h.Live); i < len(before); {
		r := before[i]
		h.Src = r.Epoch
		h.Time = r.Time
		n := int(r.End - r.Batch)
		recs := make([]Record, n)
		for j := range recs {
			recs[j] = Record{int32(j), r.Time, before[i+j].Value}
		}
		h.Put(Batch(h.t, r.Batch, int32(n-1), recs...), r.Batch, int64(n), 0)
		for j := range recs {
			h.Live[len(h.Live)-n+j].Value = recs[j].Value
		}
		i += n
	}
	h.Src = src
}

// Show gives the view the history's log, STOPPED when it is.
func (h *History) Show(b *Destination) {
	lp := b.Mirror("m", 0, h.Log)
	lp.Record.State = epoch.StateMirroring
	if h.Native {
		lp.Record.State = epoch.StateStopped
	}
}

// LogOf is a log with one mirrored span from v 0 and p 0, generation 1, under
// physical epoch 5, source epoch 3 from offset 0.
func LogOf(t require.TestingT) *epoch.Log {
	l, err := (&epoch.Log{Bump: 10}).Restart(0, 0, 5, 1)
	require.NoError(t, err)
	return l.WithEpoch(3, 0)
}

// place reports whether a batch is live and lies before the dead end of its span.
func (h *History) place(b protocol.Batch) (epoch.Placed, bool) {
	e := epoch.Batch{P: b.BaseOffset(), Count: b.NextOffset() - b.BaseOffset(), PEpoch: b.PartitionLeaderEpoch(), Control: b.IsControl()}
	if s, ok := b.ReadStamp(); ok {
		e.Stamped = true
		e.V = s.V
		e.Hole = s.Hole
		e.Flags = s.Flags
		e.Gen = s.Gen
		e.Epoch = s.Epoch
	}
	if e.Flags&epoch.FlagRenumbered == 0 {
		e.VCount = e.Count
	}
	at, verdict := h.Log.Classify(e)
	if verdict != epoch.Live {
		return at, false
	}
	end := h.Log.Spans[at.Span].PEnd
	return at, at.Span == len(h.Log.Spans)-1 || end < 0 || at.P < end
}
