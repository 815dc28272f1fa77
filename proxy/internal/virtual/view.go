package virtual

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// View is what the handlers need of ledger.View: lock-free reads of the
// newest snapshot.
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

// usable reports whether a partition's snapshot exists, is readable and has a span.
func usable(p *ledger.Partition) bool {
	return p != nil && p.Err == nil && p.Log != nil && len(p.Log.Spans) > 0
}

// checkpointOf returns the partition's checkpoint, the ledger entry that says where the log ended a few seconds ago. It returns nil if
// that is about another history of the log (lineage), or if a later cut has outdated it.
func checkpointOf(p *ledger.Partition) *ledger.Checkpoint {
	cp := p.Checkpoint
	if cp == nil || p.Record == nil || cp.Lineage != p.Record.Lineage {
		return nil
	}
	last := p.Log.Open()
	if !p.Log.HasGeneration(cp.Gen) && (cp.Gen >= 0 || p.Record.Shadow != nil) {
		return nil // it belongs to the shadow log, or to a generation that is gone
	}
	of := cp.Gen
	if of < 0 {
		of = cp.Under
	}
	// Each cut begins a new generation, which is a counter in the mirrored batches. limit is the offset up to which clients still see
	// the checkpoint's generation. A checkpoint whose end (V) was cut off would show records that are gone.
	switch limit, ok := cutAt(p.Log, of); {
	case ok && cp.V > limit:
		return nil // The log was cut below the checkpoint's end.
	case !ok && cp.V > last.VStart:
		return nil // None of its generation is left, and the log's newest stretch begins below the checkpoint's end.
	}
	return cp
}

// positionOf returns the checkpoint's position, limited by any later cut.
func positionOf(l *epoch.Log, cp *ledger.Checkpoint) int64 {
	under := cp.Under
	if under == 0 {
		under = cp.Gen
	}
	if limit, ok := cutAt(l, under); ok {
		return max(min(cp.Position, limit), cp.V)
	}
	return cp.V // a generation that began no higher has replaced the checkpoint's
}

// cutAt returns the virtual offset at which the span of generation g ends, or maxOffset if the span is open. A
// checkpoint of g says nothing about higher offsets.
func cutAt(l *epoch.Log, g int16) (v int64, ok bool) {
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

// knownEnd is a virtual end with the physical end of the batch it belongs to.
type knownEnd struct {
	v, p     int64
	position int64
	shown    int64
	ok       bool
	current  bool // it is the owner's tail, so no live batch is confirmed above it
}

// endBelow returns the newest virtual end below the broker's high watermark hw that this instance knows without a read.
// The distance to hw can't serve, because it counts dead batches (H14). It uses the owner's tail if this instance is
// the owner, and the tail matches the view and has not passed hw. Otherwise it uses the checkpoint, which may be far lower.
func endBelow(p *ledger.Partition, hw int64) knownEnd {
	if t := p.Tail(); t.Known && t.PEnd <= hw {
		return knownEnd{v: t.VEnd, p: t.PEnd, position: max(t.Position, t.VEnd), shown: max(t.EverShown, t.VEnd), ok: true, current: true}
	}
	if cp := checkpointOf(p); cp != nil && cp.P <= hw {
		return knownEnd{v: cp.V, p: cp.P, position: positionOf(p.Log, cp), shown: max(cp.Shown(p.Record), cp.V), ok: true}
	}
	return knownEnd{}
}

// confirmed returns the physical offset below which the owner has judged all batches. A gap below it comes from the log
// cleaner and is no loss.
func confirmed(p *ledger.Partition) int64 {
	last := p.Log.Open()
	return max(endBelow(p, maxOffset).p, last.PStart)
}

// frozen limits hw to the physical end of the visible log while a shadow log is built behind it (H15). No batch of the
// shadow log is live.
func frozen(p *ledger.Partition, hw int64) int64 {
	if p != nil && p.Record != nil && p.Record.Shadow != nil {
		return min(hw, p.Log.Open().PStart)
	}
	return hw
}

// everShown returns an upper bound on the offsets that clients have seen of a log whose open span is mirrored. It
// returns -1 if they saw nothing above the log's end, and maxOffset if this instance can't tell.
//
// Clients see a batch as soon as the broker has it. If the answer to its write is lost, a new generation begins in
// front of it, and its readers stand above the end until the records are copied again. So clients may have seen
// anything that the owner had fetched. The only bound is the source's end, read after that generation began.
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

// place classifies a batch. It sets ahead instead of live if this instance has not read the batch's epoch from the
// ledger yet.
func place(l *epoch.Log, b epoch.Batch) (at epoch.Placed, live, ahead bool) {
	at, verdict := l.Classify(b)
	if verdict != epoch.Live {
		return at, false, false
	}
	if l.Spans[at.Span].Kind == epoch.Mirrored && at.Epoch > l.Chain.Newest() {
		return at, false, true
	}
	return at, true, false
}

// jump moves a physical offset over the dead end of a closed span, to the start
// of the next one (M7).
func jump(l *epoch.Log, p int64) int64 {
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

// readSince reports whether the view has all that was written before t. It keeps no Current, because the handlers decide by
// a partition's snapshot and not by the view. So a caller must take that snapshot after this call.
func (h *Handlers) readSince(t time.Time) bool {
	_, read := h.view.SyncedSince(t)
	return read
}
