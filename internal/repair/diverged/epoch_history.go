package diverged

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/rescue"
)

// branch proves that the history which clients see has had a record, although retention or compaction has removed it since. A hidden copy
// of such a record has not diverged, and is not exported (H21). The batches that clients see are live, and hidden ones are dead.
//
// The epoch chain is no such proof. A mirror learns of an epoch at its first batch, so the hole before that batch counts
// for the epoch before it, also where that one was cut. Only the end of a batch, or of what a start has kept, shows how
// far an epoch reaches.
type branch struct {
	reach map[int32]int64 // by leader epoch: the branch has had all its offsets below this one
	// emptied says that the log has once been dropped as a whole. Its epochs may then have been those of another topic.
	emptied bool
	starts  []start
	record  *ledger.PartitionState
	stopped bool // a stop is described
	// bornMirror says that the first start has ended a stop, so no topic was taken over.
	bornMirror bool

	last  map[int16]place // the newest batch of each generation
	steps map[step]bool

	adoptedEnd, adoptedData int64 // where the adopted batches end, with and without markers
}

// start says what a failback, or start, has kept: the batches that are live in its log and end at or below an offset.
type start struct {
	log   *epoch.Log
	below int64
}

// step says that in one history, epoch next has followed on an epoch that reached up to end.
type step struct {
	next, epoch int32
	end         int64
}

func newBranch(r *ledger.PartitionState, stops []*rescue.Failover) *branch {
	b := &branch{reach: map[int32]int64{}, last: map[int16]place{}, steps: map[step]bool{}, record: r, stopped: len(stops) > 0}
	b.emptied = r.Lineage != "" && (len(r.Past) == 0 || r.Past[0].Lineage != "")
	var newest *rescue.Failover
	for _, s := range stops {
		if s.End < 0 {
			continue
		}
		newest = s
		// A lineage is one unbroken history of the log. Each start ends one, and r.Past lists those with the offset below which their
		// records remain. s.Lineage is the one that the start after the failover s has begun. So the lineage before it tells what that
		// start has kept.
		for i, ended := range r.Past {
			next := r.Lineage // This is the lineage that has followed the ended one.
			if i+1 < len(r.Past) {
				next = r.Past[i+1].Lineage
			}
			if next == s.Lineage {
				b.starts = append(b.starts, start{&s.Log, ended.Below})
				b.bornMirror = b.bornMirror || i == 0
			}
		}
	}
	if newest != nil && b.jumpedAfter(newest.Log.LastGen) && newest.Log.Open().VStart == r.Cut.From {
		b.starts = append(b.starts, start{&newest.Log, r.Cut.From})
	}
	return b
}

// jumpedAfter reports whether the log has jumped to the source's log start right after a generation began, as it does if the source has
// deleted all that the two shared. The jump empties r.Past, but no other cut lies in between. So r.Cut, which the last start has stored,
// still tells what that start kept.
//
// A generation is a counter in each mirrored batch, which rises whenever the mirror begins a new stretch of the log, called a span.
func (b *branch) jumpedAfter(gen int16) bool {
	r := b.record
	cutWithoutLineages := len(r.Past) == 0 && r.Cut != nil
	// A jump replaces all spans. Unless the first one has the generation right after gen, another cut may lie in between.
	return cutWithoutLineages && len(r.Log.Spans) > 0 && r.Log.Spans[0].Gen == (gen+1)&epoch.MaxGeneration
}

func (b *branch) reaches(e int32, end int64) { b.reach[e] = max(b.reach[e], end) }

// foreign reports whether a batch's epoch and offsets may have nothing to do with the branch. One that seems adopted may
// have been written past the proxy.
func (b *branch) foreign(d *dead) bool {
	switch {
	case d.origin == Direct:
		return true // It was written past the proxy, so it has only the brokers' offsets and no epoch.
	case d.kept:
		return false // A failback has kept it, so it was part of the history that clients see.
	case d.adopted:
		return true // It seems to be from before Lockstep took the topic over, but may have been written past the proxy.
	}
	// An earlier batch is from before the present log began. If a log was dropped as a whole, it may have been another topic's.
	return d.earlier && b.emptied
}

// take learns from the next physical batch, which may be a marker.
func (b *branch) take(h epoch.Batch, d *dead, live bool) {
	if d.adopted {
		b.adoptedEnd = d.vEnd
		if !h.Control {
			b.adoptedData = d.vEnd
		}
	}
	d.kept = !live && slices.ContainsFunc(b.starts, func(s start) bool {
		pl, v := s.log.Classify(h)
		if v != epoch.Live || pl.VEnd > s.below {
			return false // The batch was hidden already before this failback, or the failback has cut it.
		}
		// PEnd is the brokers' offset at which the span's live batches end, or -1 if that is unknown. Clients never saw a batch of the
		// span that lies beyond it.
		end := s.log.Spans[pl.Span].PEnd
		return end < 0 || h.P < end
	})
	if live || d.kept {
		b.reaches(d.epoch, d.vEnd)
	}
	if h.Stamped && !b.foreign(d) {
		if was, ok := b.last[h.Gen]; ok && was.epoch < d.epoch {
			b.steps[step{d.epoch, was.epoch, was.vEnd}] = true
		}
		b.last[h.Gen] = d.place
	}
}

// adoptedKept returns the offset below which the first start has kept the adopted batches. Those are the ones that the topic had before
// Lockstep took it over.
func (b *branch) adoptedKept() int64 {
	switch r := b.record; {
	case len(r.Past) > 0 && !b.emptied && !b.bornMirror:
		return r.Past[0].Below
	case b.jumpedAfter(1) && !b.stopped && b.endsWithAdopted(r.Cut):
		// A jump right after generation 1 has emptied r.Past. No failover is known, and only adopted batches were cut. So r.Cut is the
		// first start's, which has kept all below it.
		return r.Cut.From
	}
	return 0
}

// endsWithAdopted reports whether the log that a cut has shortened ended where the adopted batches do, apart from markers.
func (b *branch) endsWithAdopted(cut *ledger.Truncation) bool {
	return b.adoptedData <= cut.End && cut.End <= b.adoptedEnd
}

// end draws the conclusions that need all batches.
func (b *branch) end(all []dead) {
	below := b.adoptedKept()
	for i := range all {
		if d := &all[i]; d.adopted && d.vEnd <= below {
			d.kept = true
			b.reaches(d.epoch, d.vEnd)
			if m := d.marker; m != nil && m.vEnd <= below {
				b.reaches(m.epoch, m.vEnd)
			}
		}
	}
	// Two logs that share an epoch are equal below it.
	for _, s := range slices.SortedFunc(maps.Keys(b.steps), func(x, y step) int { return cmp.Compare(y.next, x.next) }) {
		if b.reach[s.next] > 0 {
			b.reaches(s.epoch, s.end)
		}
	}
}

// had reports whether the branch has had the record at offset v of a dead batch. A transaction counts only with its
// marker, because a failover leaves out those that are open and keeps the records around them.
func (b *branch) had(d *dead, v int64) bool {
	switch {
	case b.foreign(d):
		return false // The batch may be of another history, so its epoch and offsets prove nothing.
	case v >= b.reach[d.epoch]:
		return false // The branch is not known to have come that far in the batch's epoch.
	}
	return d.marker == nil || d.marker.v < b.reach[d.marker.epoch]
}
