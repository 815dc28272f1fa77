// Package stranded keeps the batches that the destination has confirmed under a leader epoch that nobody had seen yet.
//
// A Produce names no leader epoch, so a broker that is elected again goes on appending. A span accepts only the epoch
// that it was opened under, because a new leader may lack the batches before (F4a), and a generation serves only one
// span. So those batches are dead, although the verdict has counted them and the source may be gone by now. A recovery
// and a stop therefore write them once more, from the destination's own log, in a new generation (H31).
//
// find.go proves which batches continue the live log, and keep.go copies them.
package stranded

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// confirmed names a batch that the destination has confirmed to an owner, by its physical end and its chain end.
type confirmed struct{ pEnd, chainEnd int64 }

// run follows the open generation past the end of its leader epoch.
//
// A stamp's hole proves that no batch is missing before it, unless it says only "255 or more". That proves nothing for
// the first batch of a leader, which may have lost its predecessor. Such a batch counts only if nothing lies between the
// two, and an owner has had it or a later one confirmed. An owner accepts no offset below the one that it expects.
type run struct {
	log       *epoch.Log
	confirmed []confirmed

	chainEnd, pEnd int64 // of the last batch of the run, or of the live log
	pEpoch         int32
	ended          bool
	unproven       bool
	proven         int64 // the physical end of the batches that count, or 0
}

// newRun returns the run that begins at the end of the live log, or nil if that end is not where the open generation
// has left it.
func newRun(l *epoch.Log, got *epoch.Recovered, known []confirmed) *run {
	o := l.Open()
	if got.Gap {
		return nil // The recovery has read a batch whose predecessor is missing.
	}
	if got.Position < o.VStart && !endsAsNoted(l, got.LivePEnd) {
		return nil // The live log ends before the open span, and no longer where it did when that was opened.
	}
	return &run{log: l, confirmed: known, chainEnd: got.ChainEnd, pEnd: max(got.LivePEnd, o.PStart), pEpoch: o.PEpoch}
}

// endsAsNoted reports whether the live batches before the open span still end where they did when it was opened. Only
// offsets without a record lie between them and the span then.
func endsAsNoted(l *epoch.Log, livePEnd int64) bool {
	for _, s := range slices.Backward(l.Spans[:len(l.Spans)-1]) {
		if s.PEnd != s.PStart {
			return s.PEnd >= 0 && s.PEnd == livePEnd
		}
	}
	return true
}

// takes reports whether the next batch of the log continues the run.
func (r *run) takes(raw protocol.Batch) bool {
	b := logread.Header(raw)
	o := r.log.Open()
	inTime := b
	inTime.PEpoch = o.PEpoch
	switch _, v := r.log.Classify(inTime); {
	case r.ended:
		return false // An earlier batch has ended the run.
	case v != epoch.Live:
		return false // The batch would be dead even if it had been written under the span's own leader epoch.
	case b.P < r.pEnd:
		return false // It lies physically before the run's end.
	case b.PEpoch <= o.PEpoch:
		return false // It was not written under a later leader epoch, so it is not stranded.
	case b.V < r.chainEnd:
		return false // It repeats source offsets that the log or the run already has.
	}

	vague := b.Hole == epoch.HoleMore && b.PEpoch != r.pEpoch
	r.ended = r.endsBefore(raw, &b, vague)
	if r.ended {
		return false
	}

	r.chainEnd = b.ChainEnd()
	r.pEnd = b.PEnd()
	r.pEpoch = b.PEpoch
	r.unproven = (r.unproven || vague) && !slices.Contains(r.confirmed, confirmed{r.pEnd, r.chainEnd})
	if !r.unproven {
		r.proven = r.pEnd
	}
	return true
}

// endsBefore reports whether a batch that would come next ends the run instead. b is its header, and vague says that it is the
// first of a leader and has a hole of "255 or more".
func (r *run) endsBefore(raw protocol.Batch, b *epoch.Batch, vague bool) bool {
	switch {
	case raw.NumRecords() == 0 || raw.HasHoles() || raw.LogAppendTime():
		return true // The cleaner has removed records from it, or the broker has replaced its timestamps.
	case min(b.V-r.chainEnd, int64(epoch.HoleMore)) != int64(b.Hole):
		return true // The hole in its stamp doesn't match the distance to the run's end, so it followed on another batch.
	}
	return vague && b.P != r.pEnd // A vague hole proves nothing if other batches lie between it and the run.
}
