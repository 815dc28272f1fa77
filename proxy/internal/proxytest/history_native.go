package proxytest

import (
	"fmt"
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// FailOver fails the partition over, so that clients' writes begin at the end of the broker's log. tail is the number of source offsets
// without records that follow the last visible record.
func (h *History) FailOver(tail int64, step int32) {
	h.endMirroring(tail)
	e := epoch.End{V: h.VEnd + tail, P: h.Part.End(), LivePEnd: h.PEnd, Leader: h.Part.Epoch, Last: -1}
	if n := len(h.Part.Batches); n > 0 {
		e.Last = h.Part.Batches[n-1].PartitionLeaderEpoch()
	}
	l, err := h.Log.OpenAtEnd(e, step)
	require.NoError(h.t, err)
	h.Log = l
	h.Native = true
	h.UpdateEnd()
}

func (h *History) endMirroring(tail int64) {
	h.saved = h.Checkpoint()
	h.InFlight[h.Gen()] = protocol.Stamp{
		V:     h.VEnd + tail,
		Hole:  uint8(min(h.VEnd+tail-h.HoleStart, 255)),
		Gen:   h.Gen(),
		Epoch: h.SourceEpoch,
	}
}

// FailOverLegacy is like FailOver, but first writes a hidden batch that marks the failover, as earlier releases did.
func (h *History) FailOverLegacy(tail int64, step int32) {
	h.endMirroring(tail)
	opening := Stamp(h.t, Dense(h.t, h.VEnd+tail, 1, h.Time), protocol.Stamp{
		V:     h.VEnd + tail,
		Flags: epoch.FlagHidden,
		Gen:   h.Gen(),
		Epoch: max(h.SourceEpoch, 0),
	})
	h.Part.Put(opening)
	l, err := h.Log.OpenNative(h.VEnd+tail, h.Part.End(), h.Part.Epoch, step)
	if err != nil { // nothing was mirrored since the last span began
		h.Append(1, 0)
		l, err = h.Log.OpenNative(h.VEnd+tail, h.Part.End(), h.Part.Epoch, step)
		require.NoError(h.t, err)
	}
	h.Log = l.WithLiveEnd(h.PEnd)
	h.Native = true
	h.UpdateEnd()
}

// UpdateEnd recomputes the end offset that clients see after a failover, from the end of the broker's log.
func (h *History) UpdateEnd() {
	o := h.Log.Open()
	h.VEnd = h.Part.End() - o.PStart + o.VStart
	h.HoleStart = h.VEnd
}

// JoinedEpochs returns the leader epoch history that clients must see, including the broker's own epochs since the failover.
func (h *History) JoinedEpochs() epoch.Chain {
	h.Part.endFor(0)
	return h.Log.Joined(h.Part.epochs)
}

// Write simulates a client that writes n records after a failover. If pid >= 0, the records belong to a transaction of that producer.
func (h *History) Write(n int, pid int64, aborted bool) {
	o := h.Log.Open()
	b := Dense(h.t, h.VEnd, n, h.Time)
	if pid >= 0 {
		Transactional(b, pid, false)
	}
	p := h.Part.Put(b)
	v := p - o.PStart + o.VStart
	for i := range int64(n) {
		h.Visible = append(h.Visible, VisibleRecord{
			V:       v + i,
			Epoch:   h.Part.Epoch + o.Bump,
			Time:    h.Time,
			Value:   fmt.Sprint(v + i),
			Batch:   v,
			End:     v + int64(n),
			P:       p,
			Aborted: aborted,
		})
	}
	h.PEnd = h.Part.End()
	h.UpdateEnd()
}

// Transact writes a transaction with batches of the given sizes, and its commit or abort marker.
func (h *History) Transact(abort bool, sizes ...int) {
	h.Pids++
	first := h.Part.End()
	for _, n := range sizes {
		h.Write(n, h.Pids%3, abort)
	}
	h.Markers = append(h.Markers, h.VEnd)
	marker := h.Part.Put(Transactional(EndMarker(h.t, abort, h.Time), h.Pids%3, true))
	if abort {
		h.Part.aborted = append(h.Part.aborted, Txn{h.Pids % 3, first, marker})
	}
	h.UpdateEnd()
}

// FailBack truncates the partition to offset t, and resumes mirroring. The source has a higher leader epoch from then on.
func (h *History) FailBack(t int64) {
	h.Log = h.Log.Join(h.Part.epochs)
	h.SourceEpoch = max(h.SourceEpoch, h.Log.Chain.Newest()) + 1
	h.Markers = nil
	h.Native = false
	h.Truncate(t)
}

// LoseNative simulates that the broker loses its last n batches in an unclean leader election after a failover. If the loss includes
// batches from before the failover, LoseNative also calls Repair.
func (h *History) LoseNative(n int) {
	h.LoseOnly(n)
	if h.Lost {
		h.Repair()
	}
}

// LoseOnly is like LoseNative, but never calls Repair.
func (h *History) LoseOnly(n int) {
	h.Part.Truncate(n)
	end := h.Part.End()
	h.Visible = slices.DeleteFunc(h.Visible, func(r VisibleRecord) bool { return r.P >= end })
	h.Part.SetLeaderEpoch(h.Part.Epoch + 1)
	o := h.Log.Open()
	h.Lost = end < o.PStart
	if !h.Lost {
		h.Markers = slices.DeleteFunc(h.Markers, func(v int64) bool { return v >= end-o.PStart+o.VStart })
		h.UpdateEnd()
	}
}

// Repair simulates how Lockstep reacts when the broker has lost batches from before the failover. It opens a new span (a range of the log)
// for clients' writes, at the offset where the loss began.
func (h *History) Repair() {
	r := h.Log.NativeLost(h.Part.epochs, h.Part.End())
	require.NotNil(h.t, r)
	vend := h.Log.Spans[0].VStart
	h.PEnd = 0
	if n := len(h.Visible); n > 0 {
		vend = h.Visible[n-1].End
		for _, b := range h.Part.Batches {
			if b.BaseOffset() == h.Visible[n-1].P {
				h.PEnd = b.NextOffset()
			}
		}
	}
	if i := h.Log.SpanAtP(r.P - 1); i >= 0 && h.Log.Spans[i].Kind == epoch.Native {
		// among clients' writes, transaction markers take up offsets too
		s := h.Log.Spans[i]
		vend = s.VStart + r.P - s.PStart
		h.PEnd = r.P
		if i+1 < len(h.Log.Spans) {
			vend = min(vend, h.Log.Spans[i+1].VStart)
		}
	}
	l, err := h.Log.OpenNative(vend, r.P, r.PEpoch, 0)
	require.NoError(h.t, err)
	h.Log = l.WithLiveEnd(h.PEnd)
	h.Lost = false
	h.Markers = nil
	o := h.Log.Open()
	for _, b := range h.Part.Batches { // add the batches that clients wrote between the loss and the repair
		if b.BaseOffset() < r.P {
			continue
		}
		v := b.BaseOffset() - o.PStart + o.VStart
		require.NoError(h.t, protocol.Records(b, func(rec protocol.RecordView) bool {
			h.Visible = append(h.Visible, VisibleRecord{
				V: v + int64(rec.OffsetDelta), Epoch: b.PartitionLeaderEpoch() + o.Bump, Time: b.Timestamp(rec), Value: string(rec.Value),
				Batch: v, End: v + b.NextOffset() - b.BaseOffset(), P: b.BaseOffset(),
			})
			return true
		}))
	}
	h.UpdateEnd()
}

// Losable returns the number of batches that clients have written since both the failover and the last transaction. A test may let the
// broker lose up to this many batches.
func (h *History) Losable() (n int) {
	for i := len(h.Part.Batches) - 1; i >= 0; i-- {
		if b := h.Part.Batches[i]; b.BaseOffset() < h.Log.Open().PStart || b.IsTransactional() {
			break
		}
		n++
	}
	return n
}
