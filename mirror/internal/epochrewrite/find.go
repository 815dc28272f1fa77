// Package epochrewrite rewrites stranded batches. These are mirrored batches that the destination has acknowledged under a new leader
// epoch, before Lockstep knew of that epoch.
//
// A Produce request contains no leader epoch, so a broker that is re-elected as leader goes on appending. But Lockstep hides such batches
// from clients, because a new leader may lack the preceding batches (F4a). Lockstep divides a log into numbered ranges, called spans, and
// writes to the last span. A batch is visible only if its header has the span's number (the generation), and it was written under the
// span's leader epoch.
//
// So the batches of the new epoch are hidden, although the verdict has counted them as copied. The source may be lost by now. A recovery
// and a failover therefore read these batches from the destination's own log, and write them again in a new span (H31).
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

// sequence is a series of mirrored batches that are hidden from clients because the destination appended them under a new leader epoch. It
// accepts batches for as long as they continue the visible log without a gap. Only such batches can safely be written again.
//
// The header of each mirrored batch stores the size of the hole before the batch, in source offsets. An exact size proves that no batch is
// missing in between. A large hole is stored only as "255 or more". That proves nothing for a new leader's first batch, because the leader
// may have lost the preceding batch.
//
// Such a first batch is accepted on two conditions. It must directly follow the preceding batch in the broker's log. And the destination
// must have acknowledged this batch or a later one. The acknowledgement is proof, because the mirror accepts no offset below the offset
// that it expects.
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

// newSequence returns an empty sequence that begins after the last visible batch. It returns nil if batches may be missing before that
// point, because clients would then get a log with a gap. got is the result of reading the end of the destination's log again.
func newSequence(l *epoch.Log, got *epoch.Recovered, known []ackedEnd) *sequence {
	o := l.Open()
	if got.Gap {
		return nil // A batch was read whose predecessor is missing.
	}
	if got.Position < o.VStart && !endsAsStored(l, got.LivePEnd) {
		// The part of the log that the mirror is now writing has no visible batch, and the destination has lost the last batches before
		// that part.
		return nil
	}
	return &sequence{log: l, acked: known, sourceEnd: got.ChainEnd, pEnd: max(got.LivePEnd, o.PStart), pEpoch: o.PEpoch}
}

// endsAsStored reports whether the visible batches before the log's last range still end at the offset that was stored when that range
// began. If so, no record is missing between these batches and the last range.
func endsAsStored(l *epoch.Log, visibleEnd int64) bool {
	for _, s := range slices.Backward(l.Spans[:len(l.Spans)-1]) {
		if s.PEnd != s.PStart {
			return s.PEnd >= 0 && s.PEnd == visibleEnd
		}
	}
	return true
}

// accept adds the next batch of the broker's log to the sequence if the batch continues it, and reports whether the batch was added.
func (r *sequence) accept(raw protocol.Batch) bool {
	b := logread.Header(raw)
	o := r.log.Open()
	inTime := b
	inTime.PEpoch = o.PEpoch
	switch _, v := r.log.Classify(inTime); {
	case r.ended:
		return false // An earlier batch has ended the sequence.
	case v != epoch.Live:
		// The batch would be hidden even under the expected leader epoch, for example because another writer has written it.
		return false
	case b.P < r.pEnd:
		return false // The sequence is already past this offset in the broker's log.
	case b.PEpoch <= o.PEpoch:
		return false // The batch was not written under a later leader epoch than the expected one, so it needs no rewriting.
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

// endsBefore reports whether the sequence must end before the batch raw, whose header is b. inexactHole is true if the batch is the first
// of a new leader, and the hole before it is stored as "255 or more".
func (r *sequence) endsBefore(raw protocol.Batch, b *epoch.Batch, inexactHole bool) bool {
	switch {
	case raw.NumRecords() == 0 || raw.HasHoles() || raw.LogAppendTime():
		// The log cleaner or the broker has changed the batch's records or timestamps, so the batch differs from the source's.
		return true
	case min(b.V-r.sourceEnd, int64(epoch.HoleMore)) != int64(b.Hole):
		// The hole size in the batch's header doesn't match the distance to the sequence's end, so a different batch preceded this batch.
		return true
	}
	return inexactHole && b.P != r.pEnd // An inexact hole size proves nothing if other batches lie between this batch and the sequence.
}
