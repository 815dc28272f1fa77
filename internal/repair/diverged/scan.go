package diverged

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/detach/fill"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/restore"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Origin says how a diverged record got into the log: for example, whether the mirror copied it or a client wrote it. Exports show the
// origin of each record.
type Origin string

// These are the possible origins.
const (
	Mirrored Origin = "mirrored" // copied from the source
	Native   Origin = "native"   // written by a client while the partition was STOPPED
	Direct   Origin = "direct"   // written directly at the brokers during mirroring; has the brokers' offset and the epoch -1
	Late     Origin = "late"     // exists only on the source, beyond the offset of the failover
)

// batchPosition is the offset range and the leader epoch that clients see, or once saw, for a batch, together with the batch's origin. An
// export reports diverged records with these numbers instead of the broker's.
type batchPosition struct {
	v, vEnd int64
	epoch   int32 // the leader epoch that clients saw
	origin  Origin
}

// hiddenBatch describes a batch that is in the broker's log, but that Lockstep hides from clients. A scan collects these batches, because
// their records may have diverged.
type hiddenBatch struct {
	batchPosition
	p int64 // the broker's base offset
	// earlier means that the batch belongs to an earlier log of the partition, which the present log has replaced as a whole.
	earlier bool
	adopted bool // the batch was written before Lockstep took the topic over
	kept    bool // kept means that the batch survived the first failback after it was written.

	uncommitted bool           // the batch's transaction was aborted, or has not ended
	marker      *batchPosition // the position of the commit marker of the batch's transaction
}

// scan is one pass over a partition's log at the broker, in search of diverged records. It classifies each batch as visible or hidden, and
// works out at which offsets clients saw the batch.
type scan struct {
	*scanResult
	walker      *epoch.Walker
	clientRange *clientRange
	failovers   []*restore.Failover // the failovers that lie after the batches read so far, oldest first
	open        map[int64][]int     // by producer id: the indexes of the hidden batches whose transaction has no marker yet
	err         error
}

// clientRange is a range of the broker's log that clients wrote, after a failover or before Lockstep took the topic over. The ledger may no
// longer describe the range. A scan uses it to compute the offsets and leader epochs that clients saw for the range's batches.
type clientRange struct {
	start   int64 // the broker's offset
	o       epoch.Opening
	end     int64 // the broker's offset, or 0 if the end must be derived from the ledger's spans
	adopted bool
}

// newScan returns a scan that begins at the start of a partition's log at the broker. failovers are the stored descriptions of the
// partition's failovers. If compacted is set, the scan tolerates gaps, because the log cleaner may have removed batches.
func newScan(r *ledger.PartitionState, failovers []*restore.Failover, compacted bool) *scan {
	// Ignore the log start offset. The ledger has dropped the leader epochs below it, so deleted batches that clients once wrote would
	// otherwise look truncated.
	whole := r.Log
	whole.Start = 0
	s := &scan{
		scanResult: &scanResult{log: &whole, start: r.Log.Start, compacted: compacted, history: newVisibleHistory(r, failovers)},
		failovers:  failovers, open: map[int64][]int{},
	}
	// If a failback has taken this topic over, the log has a Lineage (the id of its history). The log may then begin with batches from
	// before the takeover, when clients saw the brokers' offsets. The ledger may no longer describe these batches. Without a clientRange,
	// they would be mistaken for direct writes at the brokers.
	if all := whole.Spans; len(all) > 0 && r.Lineage != "" && mayHaveAdopted(&all[0]) {
		s.clientRange = &clientRange{adopted: true}
	}
	return s
}

// mayHaveAdopted reports whether a log may have batches from before Lockstep took the topic over. first is the log's first span (range) in
// the ledger.
func mayHaveAdopted(first *epoch.Span) bool {
	switch {
	case first.PStart > 0:
		return true // The first range begins above the broker's offset 0, so older batches may precede it.
	case first.PEnd == 0:
		return true // The first range has no visible batches, so all batches in it may be from before the takeover.
	}
	// After a failover, the proxy adds a positive number (Bump) to the leader epochs of clients' writes. So a range of clients' writes with
	// a Bump of 0 is from before Lockstep took the topic over.
	return first.Kind == epoch.Native && first.Bump == 0
}

// header returns [logread.Header] of b. If the mirror has renumbered the batch's records to remove holes, header also sets VCount, the
// number of offsets that clients see.
func header(b protocol.Batch) epoch.Batch {
	h := logread.Header(b)
	if h.VCount == 0 {
		h.VCount, _ = protocol.VirtualCount(b) // after an error, VCount is 0, and the header's count applies
	}
	return h
}

// addBatch classifies the next batch of the broker's log.
func (s *scan) addBatch(b protocol.Batch) {
	h := header(b)
	s.enterClientRange(h.P)
	pl, v := s.log.Classify(h)
	if _, visible := writeback.Visible(s.log, b); visible {
		if s.walker == nil {
			s.walker = s.log.Walk(pl.V, false)
			if s.compacted {
				s.walker.Lenient(epoch.MaxVirtualOffset)
			}
		}
		pl, v = s.walker.Next(h)
	} else if v == epoch.Live {
		v = epoch.DeadRange
	}
	switch {
	case h.Stamped && h.Flags&epoch.FlagHidden != 0:
		s.readOpeningBatch(b)
		return
	case (h.P < s.firstSpanStart() || len(s.log.Spans) == 0) && fill.Is(b): // a broker's crash can bring deleted filler back
		return
	case len(s.log.Spans) == 0: // the mirror has not taken the log over yet, so the source may have all its records
		s.incomplete = ErrNotCompared
		return
	case v == epoch.Invalid:
		s.unknown++
		return
	case willBecomeVisible(s.history.state, h):
		s.visible.endRun()
		return
	case v == epoch.Live && s.clientRange.endsAtVisibleBatch():
		// The ledger describes this batch, so the clientRange has ended. Its offsets must not be applied to later batches.
		s.clientRange = nil
	}
	d := s.locateBatch(h, pl, v == epoch.Live)
	s.history.addBatch(h, &d, v == epoch.Live)
	switch {
	case h.Control:
		s.endTransaction(b, d.batchPosition)
	case v == epoch.Live:
		s.visible.add(h, d.batchPosition, len(b))
	default:
		if d.origin == Direct {
			s.unknown++
		}
		d.uncommitted = d.origin != Mirrored && b.IsTransactional()
		if d.uncommitted {
			s.open[b.ProducerID()] = append(s.open[b.ProducerID()], len(s.hidden))
		}
		s.visible.endRun()
		s.hidden = append(s.hidden, d)
	}
}

// endsAtVisibleBatch reports whether the next visible batch ends the range. That is so if the range began at a failover, and its end is not
// known. z may be nil.
func (z *clientRange) endsAtVisibleBatch() bool { return z != nil && z.end == 0 && !z.adopted }

// willBecomeVisible reports whether a batch is hidden only because the mirror has not made it visible yet. Such a batch was not truncated,
// so it has not diverged.
//
// Each mirrored batch has a generation number in its header. The batch becomes visible when the ledger gets a span (range of the log) with
// that number. The mirror writes batches before their span in three cases:
//   - It rebuilds a compacted topic.
//   - It writes its buffered records at a failover.
//   - It writes batches again after a change of the leader epoch.
func willBecomeVisible(r *ledger.PartitionState, h epoch.Batch) bool {
	open := r.Log.Open()
	switch {
	case !h.Stamped:
		return false // The mirror has not written the batch.
	case open == nil || open.Kind != epoch.Mirrored:
		return false // The partition is not being mirrored.
	case h.P < open.PStart:
		return false // The batch lies before the newest span, so it can't become visible any more.
	case r.Log.HasGeneration(h.Gen):
		return false // A span already has the batch's generation, so the batch is hidden for another reason.
	case h.Gen == r.Log.LastGen:
		return true // The batch has the newest generation, which has no span yet.
	}
	// r.Shadow is the new copy of a compacted topic that is being rebuilt, and will replace the log that clients see.
	return r.Shadow != nil && r.Shadow.Log.HasGeneration(h.Gen)
}

// firstSpanStart returns the broker's offset at which the first span (range of the log) in the ledger begins, or 0 if there is no span.
func (s *scan) firstSpanStart() int64 {
	if len(s.log.Spans) == 0 {
		return 0
	}
	return s.log.Spans[0].PStart
}

// enterClientRange updates s.clientRange when the scan, at the broker's offset p, reaches records that clients wrote after a failover. If
// the scan has passed several failovers since the last call, the newest failover applies.
func (s *scan) enterClientRange(p int64) {
	for i, d := range slices.Backward(s.failovers) {
		if d.Span.PStart <= p {
			s.clientRange = &clientRange{
				start: d.Span.PStart,
				end:   max(d.End, 0),
				o:     epoch.Opening{LMO: d.Span.VStart, Bump: d.Span.Bump, Gen: d.Log.LastGen},
			}
			s.failovers = s.failovers[i+1:]
			return
		}
	}
}

// readOpeningBatch sets s.clientRange from the hidden batch that earlier releases wrote at a failover, to mark where clients' writes begin.
func (s *scan) readOpeningBatch(b protocol.Batch) {
	s.visible.endRun()
	err := protocol.Records(b, func(r protocol.RecordView) bool {
		var o epoch.Opening
		if json.Unmarshal(r.Value, &o) == nil && o.V == 1 {
			s.clientRange = &clientRange{start: b.NextOffset(), o: o}
		}
		return false
	})
	s.err = cmp.Or(s.err, err)
}

// locateBatch finds the offsets and the leader epoch that clients saw for a batch. If these are unknown, the batch keeps the broker's
// offsets.
func (s *scan) locateBatch(h epoch.Batch, pl epoch.Placed, visible bool) hiddenBatch {
	d := hiddenBatch{p: h.P, earlier: h.P < s.firstSpanStart()}
	inClientRange := s.clientRange != nil && h.P >= s.clientRange.start && !s.beyondClientRange(h.P)
	switch {
	case h.Stamped:
		if s.clientRange != nil && (s.clientRange.adopted || isNewerGeneration(h.Gen, s.clientRange.o.Gen)) {
			s.clientRange = nil // a batch from a later period of mirroring ends the range that clients wrote
		}
		d.batchPosition = batchPosition{h.V, pl.VEnd, h.Epoch, Mirrored}
		if !d.earlier && pl.Span >= 0 {
			// pl.Span is -1 for a batch outside all spans (ranges of the log). A batch inside a span may still belong to a log that has
			// since been replaced. Its generation number is then older than the first span's number.
			d.earlier = s.log.Spans[0].Kind == epoch.Mirrored && isNewerGeneration(s.log.Spans[0].Gen, h.Gen)
		}
	case s.ofNativeSpan(pl, visible, inClientRange):
		d.batchPosition = batchPosition{pl.V, pl.VEnd, pl.Epoch, Native}
		d.adopted = s.log.Spans[pl.Span].Bump == 0
	case inClientRange:
		v := h.P - s.clientRange.start + s.clientRange.o.LMO
		d.batchPosition = batchPosition{v, v + h.Count, h.PEpoch + s.clientRange.o.Bump, Native}
		d.adopted = s.clientRange.adopted
	default:
		d.batchPosition = batchPosition{h.P, h.PEnd(), -1, Direct}
	}
	return d
}

// ofNativeSpan reports whether a batch that clients wrote lies in a native span, which is a range of clients' writes that the ledger still
// describes. If so, pl has the offsets at which clients saw the batch.
func (s *scan) ofNativeSpan(pl epoch.Placed, visible, inClientRange bool) bool {
	switch {
	case pl.Span < 0 || s.log.Spans[pl.Span].Kind != epoch.Native || pl.V < 0:
		return false // No native span gives the batch an offset.
	case visible || !inClientRange:
		return true // Clients still see the batch at these offsets, or no clientRange gives it other offsets.
	}
	// A truncation removes later spans from the ledger, so their batches seem to lie in the native span before them. So use the span's
	// offsets only if the span began after s.clientRange.
	return s.clientRange.start < s.log.Spans[pl.Span].PStart
}

// beyondClientRange reports whether the broker's offset p lies after the end of s.clientRange. If that end is unknown, the range ends where
// the ledger's next span begins.
func (s *scan) beyondClientRange(p int64) bool {
	if s.clientRange.end > 0 {
		return p >= s.clientRange.end
	}
	i := s.log.SpanAtP(p)
	for i >= 0 && s.log.Spans[i].PEnd == s.log.Spans[i].PStart { // skip empty spans, which a failover places over truncated batches
		i--
	}
	return i >= 0 && s.log.Spans[i].PStart > s.clientRange.start
}

// isNewerGeneration reports whether generation a was assigned after generation b. Generations number the ranges of a log, and wrap around.
func isNewerGeneration(a, b int16) bool {
	d := (int32(a) - int32(b)) & 0x7fff
	return d > 0 && d < 0x4000
}

// endTransaction applies the transaction marker b to the hidden batches of its transaction. The log cleaner empties a marker only when none
// of the transaction's records is left.
func (s *scan) endTransaction(b protocol.Batch, at batchPosition) {
	if b.IsCommitMarker() {
		for _, i := range s.open[b.ProducerID()] {
			s.hidden[i].uncommitted = false
			s.hidden[i].marker = &at
		}
	}
	delete(s.open, b.ProducerID())
}

// run scans the whole log. The result leaves out transactions that are still open, because an import of their records could not be undone
// if they were aborted later.
func (s *scan) run(ctx context.Context, physical writeback.Log) (*scanResult, error) {
	start, end, err := physical.Ends(ctx)
	if err == nil {
		err = physical.Batches(ctx, start, end, func(b protocol.Batch) error {
			s.addBatch(b)
			return nil
		})
	}
	switch {
	case err != nil:
		return nil, fmt.Errorf("the destination: %w", err)
	case s.err != nil:
		return nil, fmt.Errorf("a batch can't be read: %w", s.err)
	}
	s.history.finish(s.hidden)
	s.hidden = slices.DeleteFunc(s.hidden, func(d hiddenBatch) bool { return d.uncommitted })
	return s.scanResult, nil
}
