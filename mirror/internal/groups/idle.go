package groups

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
)

// This file keeps idle partitions cheap. Sync.Run and Sync.publishProgress are two loops that repeat several times a second. Each iteration
// of Sync.Run updates only the partitions that have changed, and then processes only the active partitions, which have work to do.
//
// But both loops sometimes need the copy progress of all partitions, which is one large map. They skip building that map while nothing
// relevant has changed, for at most [active.ScanInterval].

// hasWork is the only reason for which this package marks a partition as active.
const hasWork active.Reason = 1

// markActive adds the partition to the active partitions. It must be called after every change that may make [Sync.needsWork] true.
func (p *Partition) markActive() {
	if p.activeSlot != nil {
		p.activeSlot.SetReason(hasWork, true)
	}
}

// needsWork reports whether a partition still has work for each iteration of the loop that copies group offsets. Examples are a ledger note
// that must be stored, and group offsets that a failover has left to be written.
func (s *Sync) needsWork(p *Partition) bool {
	r := p.report
	switch {
	case p.copiesUnsaved:
		return true // The ledger's list of the groups whose offsets Lockstep has copied may have to be written.
	case isMirrored(p) && (p.beganCycle > s.plan.done || p.bounds.NextStart+p.blockedStart > 0):
		// Either some groups have not been read since the partition's mirroring began, or the source has a new log start offset. This
		// package applies a new log start to the copy, because it must wait for the mirror to catch up just as group offsets do.
		return true
	case p.bounds.Omitted > 0 && !p.lastSyncDone:
		return true // The copy begins above the source's log start. Status must warn of groups whose offsets lie in between.
	case p.failedOver() && (r == nil || r.Failover == nil):
		return true // The partition is STOPPED, and the report of that failover has yet to be loaded.
	}
	// The partition's report has yet to be stored, or lists offsets that have yet to be written.
	return r != nil && (r.unsaved || slices.ContainsFunc(r.Behind, func(o groupreport.UnsyncedOffset) bool { return o.Pending }))
}

// activeParts returns the partitions that are marked as having work to do, such as a ledger note to store or group offsets to write.
func (s *Sync) activeParts() []*Partition { return s.active.Active(nil) }

// deactivateIdle unmarks the active partitions for which [Sync.needsWork] has become false. Now and then it also checks all unmarked
// partitions, in case a call of markActive was missed.
func (s *Sync) deactivateIdle() {
	for _, p := range s.activeParts() {
		p.activeSlot.SetReason(hasWork, s.needsWork(p))
	}
	if s.now().Before(s.auditDue) {
		return
	}
	n := 0
	for p := range s.parts {
		n++
		if _, idle := p.activeSlot.Idle(); idle && s.needsWork(p) {
			active.LogMissedWork(s.log, "its groups", "topic", p.Topic, "partition", p.Partition)
			p.markActive()
		}
	}
	s.auditDue = s.now().Add(active.ScanInterval(n))
}

// LedgerVersion is a comparable summary of the ledger's state. It changes whenever a partition may have changed its mirroring state, or may
// have moved to another instance. While it stays the same, the sync of group offsets need not examine all partitions again.
type LedgerVersion struct {
	Changes uint64 // counts the changes to partitions' states and to commands
	Switch  int64  // the sum of the switch sequence numbers of the mirror and its waves
	Owned   [ledger.Partitions]bool
}

// skipPeriod is a period in which Lockstep need not recompute how far all partitions are mirrored. The period ends at a deadline, or when
// the ledger changes. Unless ignoreMoves is set, it also ends when a partition's copy advances. The zero value has already ended.
type skipPeriod struct {
	version     LedgerVersion
	moves       uint64
	ignoreMoves bool // the period doesn't end when the copy of one of this instance's partitions advances
	until       time.Time
}

// newSkipPeriod starts a period in which the caller need not recompute how far the partitions are mirrored. The period lasts until a
// deadline, or until something relevant changes. Call newSkipPeriod before computing the progress, so that a change during the computation
// ends the period.
func (s *Sync) newSkipPeriod(partitions int) skipPeriod {
	if s.o.Versions == nil {
		return skipPeriod{}
	}
	version, moves := s.o.Versions()
	partitions *= len(s.o.Clients.syncs) // Each wave examines the partitions of all waves.
	return skipPeriod{version: version, moves: moves, until: s.now().Add(active.ScanInterval(partitions))}
}

// canSkip reports whether the caller can skip recomputing how far the partitions are mirrored. That is the case if the period's deadline
// has not passed, nothing relevant has changed, and no switch is FENCED.
func (s *Sync) canSkip(period skipPeriod) bool {
	if s.o.Versions == nil || !s.now().Before(period.until) || s.fenced() {
		return false
	}
	version, moves := s.o.Versions()
	return version == period.version && (period.ignoreMoves || moves == period.moves)
}

// observe updates which partitions may delay the copying of group offsets. Offsets normally wait until every partition has caught up with
// the source, but some partitions are exempt, such as stuck ones. observe is called while no offset is waiting, and acts at most once per
// retryPause.
//
// If the exemptions also depend on the source's high watermarks, observe returns how far each partition is mirrored, and the caller reads
// the high watermarks. Otherwise it returns nil.
func (s *Sync) observe() map[partkey.Key]CopyProgress {
	b := &s.barrier
	now := s.now()
	if now.Sub(b.observed) < retryPause {
		return nil
	}
	if s.canSkip(b.skip) && (!b.needsEnds || !s.hasGroups.Load()) {
		// There is nothing to do. No partition's state has changed since the last call, and the source's high watermarks are not needed
		// now. They are needed only if there are groups to sync, and a partition is stalled or catching up.
		return nil
	}

	next := s.newSkipPeriod(len(b.lagStates))
	progress := s.copyProgress()
	b.observe(progress, now)
	next.ignoreMoves = true
	b.skip = next
	if !b.needsEnds {
		return nil
	}
	return progress
}
