package proxytest

import (
	"fmt"
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// VisibleRecord is a record that a test expects the proxy to show to clients, with its offset as clients see it and its batch's position in
// the broker's log.
type VisibleRecord struct {
	V       int64
	Epoch   int32
	Time    int64
	Value   string
	Batch   int64 // the base offset of the record's batch, as clients see it
	End     int64 // the end offset of the record's batch, as clients see it
	P       int64 // the base offset of the record's batch in the broker's log
	Aborted bool  // the record belongs to an aborted transaction
}

// History is a test's model of one mirrored partition, on which the test plays events such as mirroring, truncation and failover. Each
// event updates the simulated broker's log, the partition's mapping of offsets for the ledger, and the list of records that the proxy must
// show to clients.
type History struct {
	t       require.TestingT
	Log     *epoch.Log
	Part    *Partition
	Visible []VisibleRecord
	// VEnd is the end of the last visible batch, as clients see it. After a truncation, it is the offset at which mirroring resumes.
	VEnd        int64
	HoleStart   int64 // the offset from which the hole before the next batch is measured
	PEnd        int64 // the end of the last visible batch in the broker's log
	SourceEpoch int32
	Time        int64

	Sent []protocol.Batch // the mirrored batches as they were sent, for LandDuplicate
	// InFlight holds the stamp of the batch that the mirror was about to write when it closed a span (a range of the log), by the span's
	// generation number.
	InFlight map[int16]protocol.Stamp

	Native  bool // the partition has failed over, and is STOPPED
	Lost    bool // Lost is set if the broker's log has lost batches from before the failover, and Repair has not been called yet.
	saved   *ledger.Checkpoint
	Markers []int64 // Markers holds the offsets, as clients see them, of the transaction markers that were written after a failover.
	Pids    int64
}

// NewHistory returns an empty history in which the destination's leader epoch is 5.
func NewHistory(t require.TestingT, part *Partition) *History { return NewHistoryAt(t, part, 5) }

// NewHistoryAt returns an empty history in which the destination's leader epoch is pe.
func NewHistoryAt(t require.TestingT, part *Partition, pe int32) *History {
	l, err := (&epoch.Log{Bump: 10}).Restart(0, 0, pe, 1)
	require.NoError(t, err)
	l = l.WithEpoch(3, 0)
	part.Epoch = pe
	return &History{t: t, Log: l, Part: part, SourceEpoch: 3, Time: 1000, InFlight: map[int16]protocol.Stamp{}}
}

// Gen returns the generation number of the log's last span, which is the range that is being written.
func (h *History) Gen() int16 { return h.Log.Open().Gen }

// Append mirrors a batch of n records, after a hole of the given number of offsets.
func (h *History) Append(n int, hole int64) {
	v := h.VEnd + hole
	h.Put(Dense(h.t, v, n, h.Time), v, int64(n), 0)
}

// AppendHoles mirrors a batch that has holes between its records. On the source, the records have the offset deltas in deltas, and last is
// the batch's last offset delta. The records are renumbered without gaps, as the mirror would renumber them.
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

// Put writes the source's offset and epoch into b's header, and appends b as a visible batch. For clients, the batch covers vcount offsets
// from v on.
func (h *History) Put(b protocol.Batch, v, vcount int64, flags uint8, deltas ...int32) {
	count := int64(b.LastOffsetDelta()) + 1
	Stamp(h.t, b, protocol.Stamp{V: v, Hole: uint8(min(v-h.HoleStart, 255)), Flags: flags, Gen: h.Gen(), Epoch: h.SourceEpoch})
	h.Log = h.Log.WithEpoch(h.SourceEpoch, v)
	if h.SourceEpoch > h.Log.Shown(h.Part.Epoch) { // the mirror raises the epoch that clients see before it appends the batch
		h.Log = h.Log.Raised(h.SourceEpoch, h.Part.Epoch, epoch.FenceHeadroom)
	}
	h.Sent = append(h.Sent, slices.Clone(b))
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
		h.Visible = append(h.Visible, VisibleRecord{
			V:     v + int64(d),
			Epoch: h.SourceEpoch,
			Time:  ts,
			Value: fmt.Sprint(v + int64(d)),
			Batch: v,
			End:   v + vcount,
			P:     p,
		})
	}
	h.VEnd = v + vcount
	h.HoleStart = v + count
	h.PEnd = p + count
}

// WriteDirectly simulates a producer that bypasses Lockstep, and writes n records directly to the destination's broker.
func (h *History) WriteDirectly(n int) { h.Part.Put(Dense(h.t, 7_000_000, n, h.Time)) }

// LandDelayed simulates a delayed write: a batch of n records arrives that was still in flight when the mirror closed the span (the range
// of the log) with generation number gen.
func (h *History) LandDelayed(gen int16, n int) {
	s := h.InFlight[gen]
	h.Part.Put(Stamp(h.t, Dense(h.t, s.V, n, h.Time), s))
}

// LandDuplicate appends the i-th mirrored batch a second time. It simulates a write that timed out for the partition's previous owner, and
// lands later. It does nothing for a batch of the current span, because the mirror never sends a batch twice within one span.
func (h *History) LandDuplicate(i int) {
	if s, _ := h.Sent[i].ReadStamp(); s.Gen != h.Gen() {
		h.Part.Put(slices.Clone(h.Sent[i]))
	}
}

// TakeOver simulates that another instance takes over the mirroring of the partition. That instance opens a new span (a range of the log)
// after the last visible record.
func (h *History) TakeOver() { h.Truncate(h.VEnd) }

// Elect simulates a leader election on the destination, after which the mirror opens a new span (a range of the log).
func (h *History) Elect() {
	h.Part.SetLeaderEpoch(h.Part.Epoch + 1)
	h.TakeOver()
}

// Truncate hides the records from offset t on, and resumes mirroring at t. t is an offset as clients see it, and must be the base offset of
// a batch or the end of the log.
func (h *History) Truncate(t int64) {
	h.InFlight[h.Gen()] = protocol.Stamp{V: h.VEnd, Hole: uint8(min(h.VEnd-h.HoleStart, 255)), Gen: h.Gen(), Epoch: h.SourceEpoch}
	gen, err := h.Log.NextGeneration(nil)
	require.NoError(h.t, err)
	truncate := h.Log.Cut
	if t < h.VEnd {
		truncate = h.Log.CutLive
	}
	h.Visible = slices.DeleteFunc(h.Visible, func(r VisibleRecord) bool { return r.V >= t })
	// Find the end of the last batch that stays visible, in the broker's offsets.
	h.PEnd = 0
	if n := len(h.Visible); n > 0 {
		for _, b := range h.Part.Batches {
			if b.BaseOffset() == h.Visible[n-1].P {
				h.PEnd = b.NextOffset()
			}
		}
	}
	l, err := truncate(t, h.Part.End(), h.Part.Epoch, gen)
	if err != nil { // two spans can't begin at the same broker offset, so write a batch in between
		h.WriteDirectly(1)
		l, err = truncate(t, h.Part.End(), h.Part.Epoch, gen)
		require.NoError(h.t, err)
	}
	h.Log = l.WithLiveEnd(h.PEnd)
	h.VEnd = h.Log.Open().VStart
	h.HoleStart = h.VEnd
}

// Lose simulates that the destination loses its last n batches in an unclean leader election. The mirror detects the loss, and resumes
// after the last visible batch that remains.
func (h *History) Lose(n int) {
	h.Part.Truncate(n)
	end := h.Part.End()
	h.Visible = slices.DeleteFunc(h.Visible, func(r VisibleRecord) bool { return r.P >= end })
	h.Part.SetLeaderEpoch(h.Part.Epoch + 1)
	vend := h.Log.Spans[0].VStart
	if n := len(h.Visible); n > 0 {
		vend = h.Visible[n-1].End
	}
	h.Truncate(vend)
}

// LandAfterGap simulates that a mirrored batch lands although the previous batch was lost. The mirror has not yet detected the loss.
func (h *History) LandAfterGap() {
	v := h.VEnd + 2
	h.Part.Put(Stamp(h.t, Dense(h.t, v, 2, h.Time), protocol.Stamp{V: v, Gen: h.Gen(), Epoch: h.SourceEpoch}))
	h.Log = h.Log.WithEpoch(h.SourceEpoch, v)
}

// DeleteBelow simulates retention, and drops the batches below the broker's offset p.
func (h *History) DeleteBelow(p int64) {
	h.Part.Start = p
	h.Part.Batches = slices.DeleteFunc(h.Part.Batches, func(b protocol.Batch) bool { return b.NextOffset() <= p })
	h.Visible = slices.DeleteFunc(h.Visible, func(r VisibleRecord) bool { return r.P < p })
}

// TruncationPoints returns the offsets, as clients see them, that may be passed to Truncate.
func (h *History) TruncationPoints() []int64 {
	out := []int64{h.VEnd}
	for _, v := range h.Markers { // a truncation may also fall between a transaction's records and its marker
		if n := len(h.Visible); n > 0 && v >= h.Visible[0].Batch && v < h.VEnd {
			out = append(out, v)
		}
	}
	for _, r := range h.Visible {
		out = append(out, r.Batch)
	}
	return slices.Compact(slices.Sorted(slices.Values(out)))
}

// Start returns the log start offset that clients must see.
func (h *History) Start() int64 {
	if h.Part.Start <= h.Log.Spans[0].PStart {
		return max(h.Log.Start, h.Log.Spans[0].VStart)
	}
	if o := h.Log.Open(); h.Native && h.Part.Start >= o.PStart {
		return h.Part.Start - o.PStart + o.VStart
	}
	for _, b := range h.Part.Batches {
		at, visible := h.classify(b)
		if visible {
			return max(h.Log.Start, at.V)
		}
	}
	if h.Native {
		return h.Log.Open().VStart
	}
	return h.VEnd
}

// Checkpoint returns the checkpoint that the mirror would store in the ledger now. A checkpoint says where the log ends.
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
		ChainEnd: h.HoleStart,
		P:        max(h.PEnd, h.Log.Open().PStart),
		Position: h.VEnd,
		EndShown: h.VEnd,
	}
}

// End returns the end of the last visible batch, as clients see it. After a loss or a truncation, that batch may be a transaction marker.
func (h *History) End() int64 {
	if h.Native {
		return h.VEnd
	}
	end := int64(-1)
	if n := len(h.Visible); n > 0 {
		end = h.Visible[n-1].End
	}
	for _, b := range h.Part.Batches {
		if !b.IsControl() {
			continue
		}
		if at, visible := h.classify(b); visible {
			end = max(end, at.VEnd)
		}
	}
	if end < 0 {
		return h.VEnd
	}
	return end
}

// LoseAndMirrorAgain calls Lose, and then mirrors the lost records from the source again, as the mirror would.
func (h *History) LoseAndMirrorAgain(n int) {
	before := slices.Clone(h.Visible)
	h.Lose(n)
	src := h.SourceEpoch
	for i := len(h.Visible); i < len(before); {
		r := before[i]
		h.SourceEpoch = r.Epoch
		h.Time = r.Time
		n := int(r.End - r.Batch)
		recs := make([]Record, n)
		for j := range recs {
			recs[j] = Record{int32(j), r.Time, before[i+j].Value}
		}
		h.Put(Batch(h.t, r.Batch, int32(n-1), recs...), r.Batch, int64(n), 0)
		for j := range recs {
			h.Visible[len(h.Visible)-n+j].Value = recs[j].Value
		}
		i += n
	}
	h.SourceEpoch = src
}

// Publish stores the partition's current mapping of offsets in b's fake ledger. The partition's state becomes STOPPED after a failover, and
// otherwise MIRRORING.
func (h *History) Publish(b *Destination) {
	lp := b.Mirror("m", 0, h.Log)
	lp.Record.State = epoch.StateMirroring
	if h.Native {
		lp.Record.State = epoch.StateStopped
	}
}

// LogOf returns the mapping of offsets for a partition that is mirrored from offset 0 into an empty log. It has one span, with generation
// number 1. The destination's leader epoch is 5, and the source's leader epoch is 3.
func LogOf(t require.TestingT) *epoch.Log {
	l, err := (&epoch.Log{Bump: 10}).Restart(0, 0, 5, 1)
	require.NoError(t, err)
	return l.WithEpoch(3, 0)
}

// classify returns where clients see a batch, and whether the batch is visible. A batch is hidden if the log's rules hide it, or if it lies
// in the truncated tail of its span.
func (h *History) classify(b protocol.Batch) (epoch.Placed, bool) {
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
	at, class := h.Log.Classify(e)
	if class != epoch.Live {
		return at, false
	}
	end := h.Log.Spans[at.Span].PEnd
	return at, at.Span == len(h.Log.Spans)-1 || end < 0 || at.P < end
}
