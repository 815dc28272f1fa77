// Package epochrewrite rescues mirrored batches that the destination has acknowledged under a new leader epoch, before Lockstep knew of
// that epoch. The code calls them stranded batches.
//
// Lockstep divides a log into ranges, called spans, and writes to the last span. Clients see only the batches that were written under the
// leader epoch at which their span began. The reason is that an election can lose the end of a log, so later batches might follow a gap
// (F4a).
//
// A Produce request contains no leader epoch. So if the same broker is elected again, it goes on acknowledging the mirror's batches. The
// verdict counts these batches as copied, although they are hidden, and the source may be lost by now. So before mirroring resumes, and in
// a failover, Lockstep reads them from the destination's own log and writes them again in a new span (H31).
//
// find.go determines which batches continue the visible log without a gap, and rewrite.go copies them.
package epochrewrite

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// ackedEnd is the end offset of a batch that the destination has acknowledged to the mirror. It is used to recognise that batch in the
// destination's log. pEnd is the end in the destination broker's offsets. sourceEnd is the end in the source's offsets, according to the
// batch's header.
type ackedEnd struct{ pEnd, sourceEnd int64 }

// sequence is a series of hidden batches that can safely be made visible by appending them again. Lockstep hides the batches that the
// destination appends under an unexpected leader epoch, because the election may have lost earlier batches. A sequence accepts such batches
// for as long as none is missing in between.
//
// The header of each mirrored batch stores the size of the hole before the batch, in source offsets. An exact size proves that no batch is
// missing. A large hole is stored only as "255 or more". That proves nothing for a new leader's first batch, because the leader may have
// lost the preceding batch.
//
// Such a first batch is accepted on two conditions. It must directly follow the preceding batch in the broker's log. And the destination
// must have acknowledged this batch or a later one. If the leader had lost batches, its Produce response would have had too low a base
// offset, which the mirror doesn't count as an acknowledgement.
type sequence struct {
	log   *epoch.Log
	acked []ackedEnd

	// sourceEnd and pEnd are the end of the last accepted batch, in the source's and in the broker's offsets. At first they are the end of
	// the visible log.
	sourceEnd, pEnd int64
	pEpoch          int32
	ended           bool
	unproven        bool
	provenEnd       int64 // provenEnd is the broker's offset up to which the sequence is certain to be complete, or 0.
}

// newSequence begins the search for hidden batches that continue the visible log without a gap. The argument got says where the visible
// batches end in the destination's log. newSequence returns nil if batches may be missing before that point, because clients would then get
// a log with a gap.
func newSequence(l *epoch.Log, got *epoch.Recovered, known []ackedEnd) *sequence {
	o := l.Open()
	if got.Gap {
		return nil // A batch was read whose predecessor is missing.
	}
	if got.Position < o.VStart && !endsAsStored(l, got.LivePEnd) {
		// No batch has become visible since the mirror last began a new span (a range of the log). And the destination has lost the last
		// batches of the span before it.
		return nil
	}
	return &sequence{log: l, acked: known, sourceEnd: got.ChainEnd, pEnd: max(got.LivePEnd, o.PStart), pEpoch: o.PEpoch}
}

// endsAsStored reports whether the destination still has the end of the previous span. A span is a range of the log, and when the mirror
// begins a new span, it stores where the previous span's visible batches end. endsAsStored compares that stored offset with visibleEnd, at
// which they end now. Empty spans are skipped.
func endsAsStored(l *epoch.Log, visibleEnd int64) bool {
	for _, s := range slices.Backward(l.Spans[:len(l.Spans)-1]) {
		if s.PEnd != s.PStart {
			return s.PEnd >= 0 && s.PEnd == visibleEnd
		}
	}
	return true
}

// accept is called for each batch of the broker's log in turn, and reports whether the batch should be appended again to make it visible.
// The batch must be hidden only because of its new leader epoch, and must follow the batches accepted so far without a gap.
func (r *sequence) accept(raw protocol.Batch) bool {
	b := logread.Header(raw)
	o := r.log.Open()
	inTime := b
	inTime.PEpoch = o.PEpoch
	switch _, v := r.log.Classify(inTime); {
	case r.ended:
		return false // An earlier batch has ended the sequence.
	case v != epoch.Live:
		// Only batches that are hidden for nothing but their leader epoch are rewritten. This batch is hidden for another reason, for
		// example because another writer has written it.
		return false
	case b.P < r.pEnd:
		return false // The sequence is already past this offset in the broker's log.
	case b.PEpoch <= o.PEpoch:
		// Only batches from after a leader election are rewritten. This batch's leader epoch is not above the one under which the mirror
		// began writing.
		return false
	case b.V < r.sourceEnd:
		return false // The batch repeats source offsets that the visible log or the sequence already has.
	}

	inexactHole := b.Hole == epoch.HoleMore && b.PEpoch != r.pEpoch
	r.ended = r.endsBefore(raw, &b, inexactHole)
	if r.ended {
		return false
	}

	r.sourceEnd = b.ChainEnd()
	r.pEnd = b.PEnd()
	r.pEpoch = b.PEpoch
	r.unproven = (r.unproven || inexactHole) && !slices.Contains(r.acked, ackedEnd{r.pEnd, r.sourceEnd})
	if !r.unproven {
		r.provenEnd = r.pEnd
	}
	return true
}

// endsBefore reports whether the batch raw, whose header is b, can't safely follow the batches that r has accepted so far.
//
// A mirrored batch's header stores how many source offsets without records precede it, but only up to "255 or more". inexactHole is true if
// b has that inexact value, and is the first batch after a leader election.
func (r *sequence) endsBefore(raw protocol.Batch, b *epoch.Batch, inexactHole bool) bool {
	switch {
	case raw.NumRecords() == 0 || raw.HasHoles() || raw.LogAppendTime():
		// The log cleaner or the broker has changed the batch's records or timestamps, so the batch differs from the source's.
		return true
	case min(b.V-r.sourceEnd, int64(epoch.HoleMore)) != int64(b.Hole):
		// The mirror stores in each batch's header how many source offsets lie between the batch and its predecessor. That number doesn't
		// match the distance to the last accepted batch, so the true predecessor is missing.
		return true
	}
	// If the header gives the distance to the predecessor only as "255 or more", it can't show that no batch is missing. The batch must
	// then directly follow the last accepted batch in the broker's log.
	return inexactHole && b.P != r.pEnd
}
