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
// checkpoint belongs to another history of the log (lineage), or if a later truncation has outdated it.
func checkpointOf(p *ledger.Partition) *ledger.Checkpoint {
	cp := p.Checkpoint
	if cp == nil || p.Record == nil || cp.Lineage != p.Record.Lineage {
		return nil
	}
	last := p.Log.Open()
	if !p.Log.HasGeneration(cp.Gen) && (cp.Gen >= 0 || p.Record.Shadow != nil) {
		return nil // The checkpoint belongs to a new copy of the log that is still being built, or to a span that no longer exists.
	}
	of := cp.Gen
	if of < 0 {
		of = cp.Under
	}
	// Each truncation begins a new span with the next number (generation). limit is the offset up to which clients still see the span in
	// which the checkpoint was taken. A checkpoint whose end (V) lies above limit would show truncated records.
	switch limit, ok := generationEnd(p.Log, of); {
	case ok && cp.V > limit:
		return nil // The log was truncated below the checkpoint's end.
	case !ok && cp.V > last.VStart:
		return nil // The checkpoint's span no longer exists, and the log's newest span begins below the checkpoint's end.
	}
	return cp
}

// positionOf returns the source offset that the mirror had reached at the checkpoint, lowered by any later truncation.
func positionOf(l *epoch.Log, cp *ledger.Checkpoint) int64 {
	under := cp.Under
	if under == 0 {
		under = cp.Gen
	}
	if limit, ok := generationEnd(l, under); ok {
		return max(min(cp.Position, limit), cp.V)
	}
	return cp.V // The checkpoint's span was replaced by a span that begins at the same offset or lower.
}

// generationEnd returns the client-visible offset at which the mirrored span with number (generation) g ends, or maxOffset if the span is
// still open. A checkpoint taken in that span is not valid for higher offsets.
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
	current  bool // The end comes from this instance's own mirror, so no visible batch above it has been confirmed.
}

// endBelow returns the newest log end at or below the broker's high watermark hw that this instance knows without a read. The end can't be
// computed from hw, because hw also counts hidden batches (H14). If this instance mirrors the partition, endBelow uses the end in memory,
// provided that it matches the ledger and is not beyond hw. Otherwise it uses the ledger's checkpoint, which may be far lower.
func endBelow(p *ledger.Partition, hw int64) knownEnd {
	if t := p.Tail(); t.Known && t.PEnd <= hw {
		return knownEnd{v: t.VEnd, p: t.PEnd, position: max(t.Position, t.VEnd), shown: max(t.EverShown, t.VEnd), ok: true, current: true}
	}
	if cp := checkpointOf(p); cp != nil && cp.P <= hw {
		return knownEnd{v: cp.V, p: cp.P, position: positionOf(p.Log, cp), shown: max(cp.Shown(p.Record), cp.V), ok: true}
	}
	return knownEnd{}
}

// confirmedEnd returns the broker's offset below which the mirror has checked all batches. A gap below that offset comes from the log
// cleaner, and doesn't mean that records were lost.
func confirmedEnd(p *ledger.Partition) int64 {
	last := p.Log.Open()
	return max(endBelow(p, maxOffset).p, last.PStart)
}

// limitToVisible lowers hw to the broker's offset at which the visible log ends, while the mirror is appending a new copy of a compacted
// log (Shadow) after that offset (H15). No batch of the new copy is visible yet.
func limitToVisible(p *ledger.Partition, hw int64) int64 {
	if p != nil && p.Record != nil && p.Record.Shadow != nil {
		return min(hw, p.Log.Open().PStart)
	}
	return hw
}

// everShown returns an upper bound on the offsets that clients have seen of a partition that is being mirrored. It returns -1 if clients
// saw nothing above the log's end, and maxOffset if the bound is unknown.
//
// Clients see a batch as soon as the broker has it. If the mirror doesn't get the response to that write, it hides the batch by opening a
// new span before it. The batch's consumers are then above the log's end until the records are copied again. So clients may have seen any
// record that the mirror had fetched. The only bound is the source's end offset, read after the new span was opened.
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

// classifyBatch returns a batch's client-visible position, and whether the batch is visible. If this instance has not yet read the batch's
// leader epoch from the ledger, classifyBatch sets ahead instead of visible.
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

// skipHiddenTail returns the start of the next span if the broker's offset p lies among the hidden batches at the end of a closed span, or
// before the first span (M7). Otherwise it returns p.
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
// states that the caller gets after this call. readSince returns no ledger.SyncedView, because the handlers decide by a partition's state
// alone.
func (h *Handlers) readSince(t time.Time) bool {
	_, read := h.view.SyncedSince(t)
	return read
}
