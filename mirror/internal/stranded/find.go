// Package stranded keeps the batches that the destination has confirmed under a leader epoch that nobody had seen yet.
//
// A Produce names no leader epoch, so a broker that is elected again goes on appending. But Lockstep shows clients only the live batches,
// and hides the others as dead. A log consists of spans, of which the last one is open for writes. A batch is live only if it has its
// span's generation, which is a counter in each mirrored batch, and the leader epoch that the span was opened under. A new leader may lack
// the batches before (F4a). So the batches of the new epoch are dead, although the verdict has counted them and the source may be gone by
// now. A recovery and a stop therefore write them once more, from the destination's own log, in a new generation (H31).
//
// find.go proves which batches continue the live log, and keep.go copies them.
package stranded

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// confirmed names a batch that the destination has acknowledged to the mirror. pEnd is its end in the offsets of the destination's brokers,
// which are called physical (P). chainEnd is its end in the source's offsets (V), as its header tells it.
type confirmed struct{ pEnd, chainEnd int64 }

// run is the unbroken series of stranded batches that continues the live ones.
//
// Each mirrored batch has a stamp in its header, whose hole is the number of source offsets between the previous batch and this one. That
// proves that no batch is missing before it, unless it says only "255 or more". That proves nothing for the first batch of a leader, which
// may have lost its predecessor. Such a batch counts only if nothing lies between the two, and it or a later one was acknowledged to the
// mirror. The mirror accepts no offset below the one that it expects.
type run struct {
	log       *epoch.Log
	confirmed []confirmed

	chainEnd, pEnd int64 // of the last batch of the run, or of the live log
	pEpoch         int32
	ended          bool
	unproven       bool
	proven         int64 // the physical end of the batches that count, or 0
}

// newRun returns the run that begins after the last live batch. It returns nil if batches may be missing before that, because clients would
// then get a log with a gap. got is the result of reading the log's end again.
func newRun(l *epoch.Log, got *epoch.Recovered, known []confirmed) *run {
	o := l.Open()
	if got.Gap {
		return nil // A batch was read whose predecessor is missing.
	}
	if got.Position < o.VStart && !endsAsNoted(l, got.LivePEnd) {
		return nil // The open span has no live batch, and the destination has lost the last ones before it.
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
		return false // The batch would be hidden under the expected leader epoch too, for example because it is another writer's.
	case b.P < r.pEnd:
		return false // The run is already past this place in the broker's log.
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
		return true // The cleaner or the broker has changed its records or timestamps, so it is no longer what the source had.
	case min(b.V-r.chainEnd, int64(epoch.HoleMore)) != int64(b.Hole):
		return true // The hole in its stamp doesn't match the distance to the run's end, so it followed on another batch.
	}
	return vague && b.P != r.pEnd // A vague hole proves nothing if other batches lie between it and the run.
}
