package diverged

import (
	"cmp"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/restore"
)

// visibleHistory tracks, for each leader epoch, the offset up to which clients could once read a partition. It is used to prove that a
// hidden record is only a duplicate of a record that clients could read, until retention or compaction removed it. Such a duplicate has not
// diverged, so `lockstep diverged export` leaves it out (H21).
//
// The ledger's list of leader epochs is not enough for this proof, because an epoch can look too long in that list. The list begins each
// epoch at its first mirrored batch. So a hole before that batch seems to belong to the previous epoch, even if that epoch was truncated
// earlier. Only the end of a batch, or of the records that a failback has left visible, shows how far an epoch reaches.
type visibleHistory struct {
	// epochEnds maps a leader epoch to an end offset. Clients could once read all of the epoch's records below that offset.
	epochEnds map[int32]int64
	// emptied means that the whole log was once discarded. The leader epochs from before that may belong to a different topic.
	emptied     bool
	failbacks   []failback
	state       *ledger.PartitionState
	hasFailover bool // the description of at least one failover is stored
	// beganAsCopy means that the mirror wrote this log first, and a failover followed. The alternative is a topic that clients wrote to
	// before Lockstep managed it, as on the original source.
	beganAsCopy bool

	// lastBatches holds the newest mirrored batch of each generation. A generation is a counter in a mirrored batch's header, which rises
	// with each truncation.
	lastBatches  map[int16]batchPosition
	epochChanges map[epochChange]bool

	// adoptedEnd is the offset at which the batches end that clients wrote before Lockstep managed the topic. adoptedData is the same end,
	// but ignores trailing transaction markers.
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

// epochChange is a change of the leader epoch between two mirrored batches: the old epoch, its end offset, and the next epoch. It helps to
// prove that a hidden record was once visible, and so has not diverged. Logs that share an epoch also share all earlier records. So if
// clients saw the next epoch, they also saw the old epoch up to that end.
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
		// A failback has followed the failover s. Find the offset at which that failback truncated the log. Each failback replaces the id
		// of the log's history, called its lineage. r.Past lists the replaced ids in order, each with the offset of that truncation. So
		// look for the id that s.Lineage has replaced.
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

// jumpedAfter reports whether the mirror has restarted the log at the source's log start offset, with no other truncation since the log's
// range number gen began. The ledger numbers the ranges of a log consecutively.
//
// The mirror restarts the log in this way after a failback if the source has deleted all records that the two clusters shared. The restart
// erases the ledger's list of earlier truncations (Past). If jumpedAfter returns true, the ledger's entry for the latest failback (Cut)
// still shows which records that failback had left visible.
func (b *visibleHistory) jumpedAfter(gen int16) bool {
	r := b.state
	truncatedWithoutLineages := len(r.Past) == 0 && r.Cut != nil
	// A restart of the log replaces all its ranges in the ledger with a new range. That range must have the number directly after gen.
	// Otherwise another truncation may have happened before the restart.
	return truncatedWithoutLineages && len(r.Log.Spans) > 0 && r.Log.Spans[0].Gen == (gen+1)&epoch.MaxGeneration
}

func (b *visibleHistory) extendEpoch(e int32, end int64) { b.epochEnds[e] = max(b.epochEnds[e], end) }

// mayBeUnrelated reports whether a batch's leader epoch and offsets may be unrelated to the log that clients see. If so, they can't prove
// that clients once saw the batch's records.
func (b *visibleHistory) mayBeUnrelated(d *hiddenBatch) bool {
	switch {
	case d.origin == Direct:
		return true // The batch was written directly at the brokers, so it has only the brokers' offsets and no epoch.
	case d.kept:
		// The batch was still visible after a failback, and was hidden only later. So it was part of the log that clients see.
		return false
	case d.adopted:
		// The batch seems to be from the time before Lockstep managed the topic. But a client may instead have written it later, bypassing
		// Lockstep.
		return true
	}
	// d.earlier means that the batch was written before the mirror last began the copy anew. If Lockstep has ever discarded the whole copy
	// (b.emptied), such a batch may belong to a different topic.
	return d.earlier && b.emptied
}

// addBatch uses the next batch of the broker's log to update how far clients could read each leader epoch. The batch may be a transaction
// marker. If the batch is hidden now, but was still visible after an earlier failback, addBatch sets d.kept.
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
			return false // The batch was already hidden before the failback s, or that failback has truncated the batch.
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

// adoptedKept concerns the batches that clients wrote before Lockstep managed the topic. It returns the offset below which the first
// failback left these batches visible, or 0 if that is unknown.
func (b *visibleHistory) adoptedKept() int64 {
	switch r := b.state; {
	case len(r.Past) > 0 && !b.emptied && !b.beganAsCopy:
		return r.Past[0].Below
	case b.jumpedAfter(1) && !b.hasFailover && b.endsWithAdopted(r.Cut):
		// Right after the first failback, the mirror has restarted the log at the source's log start offset. That restart has erased
		// r.Past, the list of truncations. But r.Cut, the truncation of the latest failback, must be that of the first failback: the
		// partition has no known failover on this cluster, and r.Cut covers only batches from before Lockstep managed the topic. So that
		// failback left everything below r.Cut.From visible.
		return r.Cut.From
	}
	return 0
}

// endsWithAdopted reports whether, at the time of the given truncation, the log's last batch was from the time before Lockstep managed the
// topic. Transaction markers at the end are ignored.
func (b *visibleHistory) endsWithAdopted(truncation *ledger.Truncation) bool {
	return b.adoptedData <= truncation.End && truncation.End <= b.adoptedEnd
}

// finish completes the calculation of how far clients could read each leader epoch. Call it after the last addBatch, and pass it every
// hidden batch of the log.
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
	// If clients could read a leader epoch, they could also read the epoch before it, up to the offset at which the epoch changed. The
	// reason is that logs which share an epoch have the same records in all earlier epochs.
	for _, s := range slices.SortedFunc(maps.Keys(b.epochChanges), func(x, y epochChange) int { return cmp.Compare(y.next, x.next) }) {
		if b.epochEnds[s.next] > 0 {
			b.extendEpoch(s.epoch, s.end)
		}
	}
}

// hadRecord reports whether clients could once read the record that the hidden batch d has at offset v. A transaction's record counts only
// if clients' log also reached the commit marker. If a failover came before the marker, it has left out the open transaction, although it
// has kept the records around it.
func (b *visibleHistory) hadRecord(d *hiddenBatch, v int64) bool {
	switch {
	case b.mayBeUnrelated(d):
		return false // The batch may belong to a different log, so its epoch and offsets prove nothing.
	case v >= b.epochEnds[d.epoch]:
		return false // There is no evidence that clients could read the batch's leader epoch as far as offset v.
	}
	return d.marker == nil || d.marker.v < b.epochEnds[d.marker.epoch]
}
