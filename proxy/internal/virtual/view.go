package virtual

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// View is the request handlers' read-only interface to this instance's in-memory copy of the ledger (ledger.View). It shows which topics
// are mirror topics, and the newest state of each partition. Its reads take no lock.
type View interface {
	Fresh() bool
	SyncedSince(t time.Time) (ledger.SyncedView, bool)
	TopicsVersion() uint64
	HasAnyTopic() bool
	HasTopic(topic string) bool
	TopicByID(id [16]byte) (string, bool)
	Partition(topic string, partition int32) *ledger.Partition
	Each(f func(*ledger.Partition))
}

// usable reports whether a partition's ledger state exists, is readable and describes at least one range of the log (span).
func usable(p *ledger.Partition) bool {
	return p != nil && p.Err == nil && p.Log != nil && len(p.Log.Spans) > 0
}

// checkpointOf returns the partition's checkpoint, the ledger entry that says where the log ended a few seconds ago. It returns nil if the
// checkpoint describes another log, such as that of a topic before it was recreated. It also returns nil if a later truncation has outdated
// the checkpoint.
func checkpointOf(p *ledger.Partition) *ledger.Checkpoint {
	cp := p.Checkpoint
	if cp == nil || p.Record == nil || cp.Lineage != p.Record.Lineage {
		return nil
	}
	last := p.Log.Open()
	if !p.Log.HasGeneration(cp.Gen) && (cp.Gen >= 0 || p.Record.Shadow != nil) {
		// The checkpoint is not about the log that clients see. It describes a part of the log that no longer exists, or a replacement that
		// the mirror is still writing for a compacted log.
		return nil
	}
	of := cp.Gen
	if of < 0 {
		of = cp.Under
	}
	// Each truncation begins a new range of the log, with the next generation number. The checkpoint belongs to one generation, and clients
	// see that generation's records only up to limit. A checkpoint whose end (V) is higher includes truncated records.
	switch limit, ok := generationEnd(p.Log, of); {
	case ok && cp.V > limit:
		return nil // The log was truncated below the checkpoint's end.
	case !ok && cp.V > last.VStart:
		// The range of the log in which the checkpoint was stored no longer exists, and the newest range begins below the checkpoint's end.
		return nil
	}
	return cp
}

// positionOf returns the source offset that the mirror had reached according to the ledger entry cp. If the log has been truncated since,
// the result is lowered accordingly.
func positionOf(l *epoch.Log, cp *ledger.Checkpoint) int64 {
	under := cp.Under
	if under == 0 {
		under = cp.Gen
	}
	if limit, ok := generationEnd(l, under); ok {
		return max(min(cp.Position, limit), cp.V)
	}
	// The part of the log that cp describes no longer exists. So any hole after cp's last record is left out, and the result is that
	// record's end.
	return cp.V
}

// generationEnd returns the offset up to which clients see the mirrored records of generation g. A generation is a range of the log, and
// each truncation begins a new one. The result is maxOffset for the newest generation. ok is false if the log no longer has generation g.
func generationEnd(l *epoch.Log, g int16) (v int64, ok bool) {
	for i := range l.Spans {
		switch s := &l.Spans[i]; {
		case s.Kind != epoch.Mirrored || s.Gen != g:
		case i+1 < len(l.Spans):
			return l.Spans[i+1].VStart, true
		default:
			return maxOffset, true
		}
	}
	return -1, false
}

// knownEnd is the end of a mirrored log as far as this instance knows it from memory or from the ledger, so that no read from the broker is
// needed. It gives the end both as clients see it (v) and in the broker's offsets (p).
type knownEnd struct {
	v, p     int64
	position int64
	shown    int64
	ok       bool
	// current is set if this instance mirrors the partition itself, so that the end is the newest one that the mirror knows.
	current bool
}

// endBelow returns the newest log end that this instance knows without a read, and that is at or below the broker's high watermark hw. The
// end can't be computed from hw, because hw also counts hidden batches (H14). If this instance mirrors the partition, endBelow uses the end
// in memory, provided that it matches the ledger and is not beyond hw. Otherwise it uses the end that is stored in the ledger, which may be
// far lower.
func endBelow(p *ledger.Partition, hw int64) knownEnd {
	if t := p.Tail(); t.Known && t.PEnd <= hw {
		return knownEnd{v: t.VEnd, p: t.PEnd, position: max(t.Position, t.VEnd), shown: max(t.EverShown, t.VEnd), ok: true, current: true}
	}
	if cp := checkpointOf(p); cp != nil && cp.P <= hw {
		return knownEnd{v: cp.V, p: cp.P, position: positionOf(p.Log, cp), shown: max(cp.Shown(p.Record), cp.V), ok: true}
	}
	return knownEnd{}
}

// confirmedEnd returns the broker's offset up to which the mirror has verified that all its writes have landed. If batches are missing
// below that offset, the log cleaner has removed them, and no records were lost.
func confirmedEnd(p *ledger.Partition) int64 {
	last := p.Log.Open()
	return max(endBelow(p, maxOffset).p, last.PStart)
}

// limitToVisible lowers the broker's high watermark hw to leave out records that clients can't see yet. The mirror sometimes appends a
// compacted log's records a second time, as a replacement (Shadow). The replacement stays hidden until it is complete (H15). At any other
// time, the result is hw.
func limitToVisible(p *ledger.Partition, hw int64) int64 {
	if p != nil && p.Record != nil && p.Record.Shadow != nil {
		return min(hw, p.Log.Open().PStart)
	}
	return hw
}

// everShown returns the highest offset that a client may have seen in a partition that is being mirrored. It returns -1 if clients saw
// nothing above the log's end, and maxOffset if the offset is unknown.
//
// That offset can be above the log's end. Clients see a batch as soon as the broker has it. If the mirror gets no response to that write,
// it may hide the batch and copy the records again. So clients may have seen any record that the mirror had fetched. The only bound is the
// source's end offset, read after the mirror has resumed copying.
func everShown(p *ledger.Partition) int64 {
	if p.Record == nil {
		return -1
	}
	if p.Record.Shadow != nil {
		return p.Record.Shadow.Target
	}
	t := p.Tail()
	cp := p.Checkpoint
	switch {
	case t.Known && t.Sure:
		return t.EverShown
	case t.Known:
		return maxOffset
	case cp == nil:
		return maxOffset
	case cp.StateEpoch < p.Record.CutAt:
		return -1
	case cp.Lineage != p.Record.Lineage || cp.SourceEnd < 0 || cp.Under != p.Log.Open().Gen:
		return maxOffset
	}
	return cp.EndShown
}

const maxOffset = int64(1)<<62 - 1

// classifyBatch returns the offsets at which clients see a batch, and whether the batch is visible. A mirrored batch can have a leader
// epoch that is newer than any in this instance's copy of the ledger. The result ahead is then true, and visible is false for now.
func classifyBatch(l *epoch.Log, b epoch.Batch) (at epoch.Placed, visible, ahead bool) {
	at, verdict := l.Classify(b)
	if verdict != epoch.Live {
		return at, false, false
	}
	if l.Spans[at.Span].Kind == epoch.Mirrored && at.Epoch > l.Chain.Newest() {
		return at, false, true
	}
	return at, true, false
}

// skipHiddenTail moves the broker's offset p past hidden batches, to the start of the log's next visible range (M7). It applies only if p
// lies before the first range (span) or between two ranges. Otherwise it returns p.
func skipHiddenTail(l *epoch.Log, p int64) int64 {
	for i := l.SpanAtP(p); i >= 0 && i+1 < len(l.Spans); i++ {
		s := l.Spans[i]
		if s.PEnd < 0 || p < s.PEnd {
			break
		}
		p = l.Spans[i+1].PStart
	}
	if len(l.Spans) > 0 && p < l.Spans[0].PStart {
		p = l.Spans[0].PStart
	}
	return p
}

// readSince reports whether this instance has read everything that was written to the ledger before t. The result applies only to partition
// states that the caller gets after this call. The handlers read those states from h.view, so they don't need the view that SyncedSince
// returns.
func (h *Handlers) readSince(t time.Time) bool {
	_, read := h.view.SyncedSince(t)
	return read
}
