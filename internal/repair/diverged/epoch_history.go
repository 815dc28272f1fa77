package diverged

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/restore"
)

// visibleHistory tracks, for each leader epoch, the offset up to which clients could once read a partition. It can prove that a record was
// visible until retention or compaction removed it. A hidden duplicate of such a record has not diverged, and is not exported (H21).
//
// The ledger's list of leader epochs can't prove that. The mirror learns of an epoch only at the epoch's first batch, so the list counts a
// hole before that batch towards the previous epoch, even if the previous epoch was truncated. Only the end of a batch, or of the records
// that a failback has kept, shows how far an epoch reaches.
type visibleHistory struct {
	epochEnds map[int32]int64 // by leader epoch: the visible log has had all of the epoch's offsets below this offset
	// emptied means that the whole log was once discarded. The leader epochs from before that may belong to a different topic.
	emptied     bool
	failbacks   []failback
	state       *ledger.PartitionState
	hasFailover bool // the description of at least one failover is stored
	// beganAsCopy means that the partition had been mirrored and failed over before its first failback. So the topic has no records from
	// before Lockstep managed it.
	beganAsCopy bool

	lastBatches  map[int16]batchPosition // the newest batch of each generation (the span number in a mirrored batch's header)
	epochChanges map[epochChange]bool

	// adoptedEnd and adoptedData are the end offsets of the batches from before Lockstep took the topic over, with and without transaction
	// markers.
	adoptedEnd, adoptedData int64
}

// failback describes which batches of a partition survived an earlier failback's truncation. It is used to prove that clients could still
// read a batch after that failback.
type failback struct {
	// log is the partition's offset mapping before the failback. Only batches that are visible in it can have survived.
	log *epoch.Log
	// below is the offset at which the failback truncated the log.
	below int64
}

// epochChange is a change of the leader epoch between two mirrored batches: the old epoch, its end offset, and the next epoch. It is used
// to prove that clients once saw a record. If clients saw the next epoch, they also saw the old epoch up to that end.
type epochChange struct {
	next, epoch int32
	end         int64
}

func newVisibleHistory(r *ledger.PartitionState, failovers []*restore.Failover) *visibleHistory {
	b := &visibleHistory{
		epochEnds:    map[int32]int64{},
		lastBatches:  map[int16]batchPosition{},
		epochChanges: map[epochChange]bool{},
		state:        r,
		hasFailover:  len(failovers) > 0,
	}
	b.emptied = r.Lineage != "" && (len(r.Past) == 0 || r.Past[0].Lineage != "")
	var newest *restore.Failover
	for _, s := range failovers {
		if s.End < 0 {
			continue
		}
		newest = s
		// Find the offset at which the failback after the failover s truncated the log. Each failback gives the log's history a new id,
		// called its lineage. s.Lineage is the id that this failback has given. r.Past lists the earlier ids, each with the offset of its
		// truncation. So the entry before s.Lineage has the offset.
		for i, ended := range r.Past {
			next := r.Lineage // the lineage that followed the ended lineage
			if i+1 < len(r.Past) {
				next = r.Past[i+1].Lineage
			}
			if next == s.Lineage {
				b.failbacks = append(b.failbacks, failback{&s.Log, ended.Below})
				b.beganAsCopy = b.beganAsCopy || i == 0
			}
		}
	}
	if newest != nil && b.jumpedAfter(newest.Log.LastGen) && newest.Log.Open().VStart == r.Cut.From {
		b.failbacks = append(b.failbacks, failback{&newest.Log, r.Cut.From})
	}
	return b
}

// jumpedAfter reports whether the log jumped to the source's log start offset right after the range with the number gen began. The ledger
// numbers the ranges (spans) of a log consecutively.
//
// A log jumps if the source has deleted all records that the two clusters shared. The jump empties r.Past, the list of earlier truncations.
// But no other truncation lies between that range and the jump, so r.Cut still shows what the last failback has kept.
func (b *visibleHistory) jumpedAfter(gen int16) bool {
	r := b.state
	truncatedWithoutLineages := len(r.Past) == 0 && r.Cut != nil
	// A jump replaces all ranges (spans) of the log. If the first range's number doesn't directly follow gen, another truncation may have
	// happened in between.
	return truncatedWithoutLineages && len(r.Log.Spans) > 0 && r.Log.Spans[0].Gen == (gen+1)&epoch.MaxGeneration
}

func (b *visibleHistory) extendEpoch(e int32, end int64) { b.epochEnds[e] = max(b.epochEnds[e], end) }

// mayBeUnrelated reports whether a batch's leader epoch and offsets may be unrelated to the log that clients see. They prove nothing then.
func (b *visibleHistory) mayBeUnrelated(d *hiddenBatch) bool {
	switch {
	case d.origin == Direct:
		return true // The batch was written directly at the brokers, so it has only the brokers' offsets and no epoch.
	case d.kept:
		return false // A failback has kept the batch, so it was part of the log that clients see.
	case d.adopted:
		// The batch seems to be from before Lockstep took the topic over, but may have been written directly at the brokers.
		return true
	}
	// A batch with d.earlier is older than the present log. If the whole log was once discarded, the batch may belong to a different topic.
	return d.earlier && b.emptied
}

// addBatch updates the history with the next batch of the broker's log, which may be a transaction marker. It also sets d.kept.
func (b *visibleHistory) addBatch(h epoch.Batch, d *hiddenBatch, visible bool) {
	if d.adopted {
		b.adoptedEnd = d.vEnd
		if !h.Control {
			b.adoptedData = d.vEnd
		}
	}
	d.kept = !visible && slices.ContainsFunc(b.failbacks, func(s failback) bool {
		pl, v := s.log.Classify(h)
		if v != epoch.Live || pl.VEnd > s.below {
			return false // The batch was already hidden before this failback, or the failback has truncated it.
		}
		// PEnd is the broker's offset at which the visible batches of this span (range of the log) end, or -1 if that is unknown. It is set
		// when the next span begins. Clients never saw a batch of the span beyond PEnd (M7).
		end := s.log.Spans[pl.Span].PEnd
		return end < 0 || h.P < end
	})
	if visible || d.kept {
		b.extendEpoch(d.epoch, d.vEnd)
	}
	if h.Stamped && !b.mayBeUnrelated(d) {
		if was, ok := b.lastBatches[h.Gen]; ok && was.epoch < d.epoch {
			b.epochChanges[epochChange{d.epoch, was.epoch, was.vEnd}] = true
		}
		b.lastBatches[h.Gen] = d.batchPosition
	}
}

// adoptedKept returns the offset below which the first failback has kept the adopted batches. Adopted batches are those that the topic had
// before Lockstep took it over.
func (b *visibleHistory) adoptedKept() int64 {
	switch r := b.state; {
	case len(r.Past) > 0 && !b.emptied && !b.beganAsCopy:
		return r.Past[0].Below
	case b.jumpedAfter(1) && !b.hasFailover && b.endsWithAdopted(r.Cut):
		// The log jumped to the source's log start offset right after its first failback, which has emptied r.Past. No failover is known,
		// and only batches from before the takeover were truncated. So r.Cut comes from the first failback, which kept everything below
		// r.Cut.From.
		return r.Cut.From
	}
	return 0
}

// endsWithAdopted reports whether the log, before the given truncation, ended with the batches from before Lockstep took the topic over.
// Transaction markers at the end are ignored.
func (b *visibleHistory) endsWithAdopted(truncation *ledger.Truncation) bool {
	return b.adoptedData <= truncation.End && truncation.End <= b.adoptedEnd
}

// finish completes the history after the last call of addBatch. all holds the log's hidden batches.
func (b *visibleHistory) finish(all []hiddenBatch) {
	below := b.adoptedKept()
	for i := range all {
		if d := &all[i]; d.adopted && d.vEnd <= below {
			d.kept = true
			b.extendEpoch(d.epoch, d.vEnd)
			if m := d.marker; m != nil && m.vEnd <= below {
				b.extendEpoch(m.epoch, m.vEnd)
			}
		}
	}
	// If two logs share a leader epoch, they have the same records in all earlier epochs.
	for _, s := range slices.SortedFunc(maps.Keys(b.epochChanges), func(x, y epochChange) int { return cmp.Compare(y.next, x.next) }) {
		if b.epochEnds[s.next] > 0 {
			b.extendEpoch(s.epoch, s.end)
		}
	}
}

// hadRecord reports whether clients could once read the record at offset v of the hidden batch d. A transaction's record counts only if the
// visible log had the commit marker too. The reason is that a failover leaves out open transactions, but keeps the records around them.
func (b *visibleHistory) hadRecord(d *hiddenBatch, v int64) bool {
	switch {
	case b.mayBeUnrelated(d):
		return false // The batch may belong to a different log, so its epoch and offsets prove nothing.
	case v >= b.epochEnds[d.epoch]:
		return false // The visible log is not known to have reached v in the batch's epoch.
	}
	return d.marker == nil || d.marker.v < b.epochEnds[d.marker.epoch]
}
