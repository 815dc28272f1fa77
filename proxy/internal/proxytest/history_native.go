package proxytest

import (
	"fmt"
	"slices"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// StopBare opens a native span at the log's end; tail source offsets behind the virtual end were skipped.
func (h *History) StopBare(tail int64, step int32) {
	h.leave(tail)
	e := epoch.End{V: h.VEnd + tail, P: h.Part.End(), LivePEnd: h.PEnd, Leader: h.Part.Epoch, Last: -1}
	if n := len(h.Part.Batches); n > 0 {
		e.Last = h.Part.Batches[n-1].PartitionLeaderEpoch()
	}
	l, err := h.Log.OpenAtEnd(e, step)
	require.NoError(h.t, err)
	h.Log = l
	h.Native = true
	h.Sync()
}

func (h *History) leave(tail int64) {
	h.saved = h.Checkpoint()
	h.Next[h.Gen()] = protocol.Stamp{V: h.VEnd + tail, Hole: uint8(min(h.VEnd+tail-h.Chain, 255)), Gen: h.Gen(), Epoch: h.Src}
}

// Stop is StopBare as earlier releases did it, with a span-opening batch.
func (h *History) Stop(tail int64, step int32) {
	h.leave(tail)
	opening := Stamp(h.t, Dense(h.t, h.VEnd+tail, 1, h.Time), protocol.Stamp{
		V:     h.VEnd + tail,
		Flags: epoch.FlagHidden,
		Gen:   h.Gen(),
		Epoch: max(h.Src, 0),
	})
	h.Part.Put(opening)
	l, err := h.Log.OpenNative(h.VEnd+tail, h.Part.End(), h.Part.Epoch, step)
	if err != nil { // nothing was mirrored since the span began
		h.Append(1, 0)
		l, err = h.Log.OpenNative(h.VEnd+tail, h.Part.End(), h.Part.Epoch, step)
		require.NoError(h.t, err)
	}
	h.Log = l.WithLiveEnd(h.PEnd)
	h.Native = true
	h.Sync()
}

// Sync: in a native span the end is the log's.
func (h *History) Sync() {
	o := h.Log.Open()
	h.VEnd = h.Part.End() - o.PStart + o.VStart
	h.Chain = h.VEnd
}

// Joined is the chain, with the broker's own epochs of an open native span.
func (h *History) Joined() epoch.Chain {
	h.Part.endFor(0)
	return h.Log.Joined(h.Part.chain)
}

// Write is what a client writes: n records, of a transaction when pid >= 0.
func (h *History) Write(n int, pid int64, gone bool) {
	o := h.Log.Open()
	b := Dense(h.t, h.VEnd, n, h.Time)
	if pid >= 0 {
		Transactional(b, pid, false)
	}
	p := h.Part.Put(b)
	v := p - o.PStart + o.VStart
	for i := range int64(n) {
		h.Live = append(h.Live, LiveRecord{
			V: v + i, Epoch: h.Part.Epoch + o.Bump, Time: h.Time, Value: fmt.Sprint(v + i), Batch: v, End: v + int64(n), P: p, Gone: gone,
		})
	}
	h.PEnd = h.Part.End()
	h.Sync()
}

// Transact writes a transaction of some batches and its end.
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
	h.Sync()
}

// StartAgain starts the mirror again, with a cut to t; the source has gone on under
// later epochs.
func (h *History) StartAgain(t int64) {
	h.Log = h.Log.Join(h.Part.chain)
	h.Src = max(h.Src, h.Log.Chain.Newest()) + 1
	h.Markers = nil
	h.Native = false
	h.Cut(t)
}

// LoseNative simulates that an unclean election takes the last n batches. Below the native
// span the owner opens a new one.
func (h *History) LoseNative(n int) {
	h.LoseOnly(n)
	if h.Lost {
		h.Repair()
	}
}

// LoseOnly is loseNative without the owner.
func (h *History) LoseOnly(n int) {
	h.Part.Truncate(n)
	end := h.Part.End()
	h.Live = slices.DeleteFunc(h.Live, func(r LiveRecord) bool { return r.P >= end })
	h.Part.Lead(h.Part.Epoch + 1)
	o := h.Log.Open()
	h.Lost = end < o.PStart
	if !h.Lost {
		h.Markers = slices.DeleteFunc(h.Markers, func(v int64) bool { return v >= end-o.PStart+o.VStart })
		h.Sync()
	}
}

// Repair is what the owner does when the log was cut below its native span.
func (h *History) Repair() {
	r := h.Log.NativeLost(h.Part.chain, h.Part.End())
	require.NotNil(h.t, r)
	vend := h.Log.Spans[0].VStart
	h.PEnd = 0
	if n := len(h.Live); n > 0 {
		vend = h.Live[n-1].End
		for _, b := range h.Part.Batches {
			if b.BaseOffset() == h.Live[n-1].P {
				h.PEnd = b.NextOffset()
			}
		}
	}
	if i := h.Log.SpanAtP(r.P - 1); i >= 0 && h.Log.Spans[i].Kind == epoch.Native { // markers count there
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
	for _, b := range h.Part.Batches { // written before the owner had ruled
		if b.BaseOffset() < r.P {
			continue
		}
		v := b.BaseOffset() - o.PStart + o.VStart
		require.NoError(h.t, protocol.Records(b, func(rec protocol.RecordView) bool {
			h.Live = append(h.Live, LiveRecord{
				V: v + int64(rec.OffsetDelta), Epoch: b.PartitionLeaderEpoch() + o.Bump, Time: b.Timestamp(rec), Value: string(rec.Value),
				Batch: v, End: v + b.NextOffset() - b.BaseOffset(), P: b.BaseOffset(),
			})
			return true
		}))
	}
	h.Sync()
}

// Losable is how many batches the open native span has behind the last
// transaction, at most.
func (h *History) Losable() (n int) {
	for i := len(h.Part.Batches) - 1; i >= 0; i-- {
		if b := h.Part.Batches[i]; b.BaseOffset() < h.Log.Open().PStart || b.IsTransactional() {
			break
		}
		n++
	}
	return n
}
