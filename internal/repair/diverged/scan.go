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
	// Direct means that a client bypassed Lockstep and wrote to the brokers during mirroring. Clients never saw such a record through
	// Lockstep, so it is exported with the broker's offset and the leader epoch -1.
	Direct  Origin = "direct"
	Late    Origin = "late"    // exists only on the source, beyond the offset of the failover
	Deleted Origin = "deleted" // belongs to a deleted topic, whose records topics.undo_for keeps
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
	// earlier means that the batch was written before the mirror last began the partition's copy anew, which hid all older batches.
	earlier bool
	adopted bool // adopted means that clients wrote the batch at a time when Lockstep didn't manage the topic yet.
	// kept means that the first failback after the batch was written left the batch visible. The batch was hidden only later.
	kept bool

	uncommitted bool           // the batch's transaction was aborted, or has not ended
	marker      *batchPosition // the position of the commit marker of the batch's transaction
}

// scan is one pass over a partition's log at the broker, in search of diverged records. It classifies each batch as visible or hidden, and
// works out at which offsets clients saw the batch.
type scan struct {
	*scanResult
	walker      *epoch.Walker
	clientRange *clientRange
	// failovers lists the failovers whose position in the log the scan has not reached yet, oldest first.
	failovers []*restore.Failover
	open      map[int64][]int // by producer id: the indexes of the hidden batches whose transaction has no marker yet
	err       error
}

// clientRange is a range of the broker's log that clients wrote, either after a failover or before Lockstep managed the topic. A truncation
// can remove such a range from the ledger. With a clientRange, the search for diverged records can still compute the offsets and leader
// epochs that clients saw for the range's batches.
type clientRange struct {
	start   int64 // the broker's offset
	o       epoch.Opening
	end     int64 // end is the broker's offset at which the range ends, or 0 if that is unknown (see beyondClientRange).
	adopted bool
}

// newScan returns a scan that begins at the start of a partition's log at the broker. failovers are the stored descriptions of the
// partition's failovers. If compacted is set, the scan tolerates gaps, because the log cleaner may have removed batches.
func newScan(r *ledger.PartitionState, failovers []*restore.Failover, compacted bool) *scan {
	// Treat the log as if it began at offset 0. The ledger has dropped the leader epochs below the real log start offset. With that start,
	// clients' batches below it would look truncated, although they were only deleted.
	whole := r.Log
	whole.Start = 0
	s := &scan{
		scanResult: &scanResult{log: &whole, start: r.Log.Start, compacted: compacted, history: newVisibleHistory(r, failovers)},
		failovers:  failovers, open: map[int64][]int{},
	}
	// The log may begin with batches that clients wrote before Lockstep managed the topic. That needs a failback into the existing topic,
	// and a failback sets Lineage. The ledger may no longer describe these batches. So treat the beginning of the log as clients' writes at
	// the broker's own offsets. Otherwise the batches would be mistaken for writes that bypassed Lockstep during mirroring.
	if all := whole.Spans; len(all) > 0 && r.Lineage != "" && mayHaveAdopted(&all[0]) {
		s.clientRange = &clientRange{adopted: true}
	}
	return s
}

// mayHaveAdopted reports whether a log may have batches that clients wrote before Lockstep managed the topic. The ledger describes a log as
// a list of offset ranges, and first is the oldest of them.
func mayHaveAdopted(first *epoch.Span) bool {
	switch {
	case first.PStart > 0:
		return true // The first range begins above the broker's offset 0, so older batches may precede it.
	case first.PEnd == 0:
		// The first range is empty, and only hides the batches at the beginning of the log. These may be from before Lockstep managed the
		// topic.
		return true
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
		// After an error, VCount stays 0, and the batch's own number of offsets is used instead.
		h.VCount, _ = protocol.VirtualCount(b)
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
	case len(s.log.Spans) == 0:
		// The mirror has not compared this log with the source's yet. So it is unknown whether the source lacks any of these records.
		s.incomplete = ErrNotCompared
		return
	case v == epoch.Invalid:
		s.unknown++
		return
	case willBecomeVisible(s.history.state, h):
		s.visible.endRun()
		return
	case v == epoch.Live && s.clientRange.endsAtVisibleBatch():
		// A visible batch shows that the scan has left the truncated writes of clients. Later batches must not get their offsets from that
		// range.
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

// endsAtVisibleBatch reports whether a scan should assume that z, a range of clients' writes, ends at the next visible batch. It should if
// z began at a failover, and no end is stored for z. z may be nil.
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

// firstSpanStart returns the broker's offset from which the ledger describes the partition's log. It returns 0 if the ledger describes no
// part of the log.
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

// readOpeningBatch decodes a hidden batch that earlier releases wrote at each failover. The batch marks where clients' writes begin, and
// readOpeningBatch stores that position in s.clientRange.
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
			// The mirror wrote this batch after a failback, so the clients' writes that preceded the failback end here.
			s.clientRange = nil
		}
		d.batchPosition = batchPosition{h.V, pl.VEnd, h.Epoch, Mirrored}
		if !d.earlier && pl.Span >= 0 {
			// The batch lies in a range of the log that the ledger describes. It may still have been written before the mirror last began
			// the copy anew. The counter in the batch's header (Gen) shows that: it is then older than the counter of the ledger's first
			// range.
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

// ofNativeSpan reports whether the ledger gives the right offsets for a batch that clients wrote. If so, pl has the offsets at which
// clients saw the batch. The ledger can be wrong for a hidden batch, because a truncation removes ranges of the log from the ledger.
func (s *scan) ofNativeSpan(pl epoch.Placed, visible, inClientRange bool) bool {
	switch {
	case pl.Span < 0 || s.log.Spans[pl.Span].Kind != epoch.Native || pl.V < 0:
		return false // No native span gives the batch an offset.
	case visible || !inClientRange:
		// Either clients still see the batch at these offsets, or no failover is known that would give the batch other offsets.
		return true
	}
	// The batch is hidden, and there are two candidates for its offsets: a range of the log in the ledger, and s.clientRange, which comes
	// from a past failover. Use the range that began later. If the ledger's range is the older one, the batch only seems to lie in it,
	// because a truncation has removed the batch's own range from the ledger.
	return s.clientRange.start < s.log.Spans[pl.Span].PStart
}

// beyondClientRange reports whether the broker's offset p lies after the range of clients' writes that the scan is reading (s.clientRange).
// If that range's end is unknown, it ends where the first later range in the ledger begins.
func (s *scan) beyondClientRange(p int64) bool {
	if s.clientRange.end > 0 {
		return p >= s.clientRange.end
	}
	i := s.log.SpanAtP(p)
	for i >= 0 && s.log.Spans[i].PEnd == s.log.Spans[i].PStart {
		// Skip the ledger's ranges that have no visible batches. A failover adds such a range only to keep truncated batches hidden.
		i--
	}
	return i >= 0 && s.log.Spans[i].PStart > s.clientRange.start
}

// isNewerGeneration reports whether generation a was assigned after generation b. Generations number the ranges of a log, and wrap around.
func isNewerGeneration(a, b int16) bool {
	d := (int32(a) - int32(b)) & 0x7fff
	return d > 0 && d < 0x4000
}

// endTransaction applies the transaction marker b to the hidden batches of its transaction. A marker that the log cleaner has emptied
// doesn't count as a commit. That loses nothing, because the cleaner empties a marker only when none of the transaction's records is left.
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
