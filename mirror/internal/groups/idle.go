package groups

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
)

// This file keeps idle partitions cheap. A sync cycle updates only the partitions that have changed, and then processes only the active
// partitions, which have work to do. But Sync.Run and Sync.publishProgress sometimes need the copy progress of all partitions, which is one
// large map. Each of these loops skips building that map while nothing relevant has changed, for at most [active.ScanInterval].

// hasWork is the only reason for which this package marks a partition as active.
const hasWork active.Reason = 1

// markActive adds the partition to the active partitions. It must be called after every change that may make [Sync.needsWork] true.
func (p *Partition) markActive() {
	if p.activeSlot != nil {
		p.activeSlot.SetReason(hasWork, true)
	}
}

// needsWork reports whether every sync cycle must still process a partition. The partition's report is the ledger note that lists the
// offsets which a failover or an operator's sync has not copied.
func (s *Sync) needsWork(p *Partition) bool {
	r := p.report
	switch {
	case p.copiesUnsaved:
		return true // The ledger's list of the groups whose offsets Lockstep has copied may have to be written.
	case isMirrored(p) && (p.beganCycle > s.plan.done || p.bounds.NextStart+p.blockedStart > 0):
		// Either some groups have not been read since the partition's mirroring began, or the source has a new log start. A new log start
		// is applied to the copy only after the records that were written before it are mirrored.
		return true
	case p.bounds.Omitted > 0 && !p.lastSyncDone:
		return true // The copy begins above the source's log start. Status must warn of groups whose offsets lie in between.
	case p.failedOver() && (r == nil || r.Failover == nil):
		return true // The partition is STOPPED, and the report of that failover has yet to be loaded.
	}
	// The partition's report has yet to be stored, or lists offsets that have yet to be written.
	return r != nil && (r.unsaved || slices.ContainsFunc(r.Behind, func(o groupreport.UnsyncedOffset) bool { return o.Pending }))
}

// activeParts returns the partitions for which [Sync.needsWork] may be true.
func (s *Sync) activeParts() []*Partition { return s.active.Active(nil) }

// deactivateIdle removes the partitions that need no more work from the active partitions. Now and then it also checks all inactive
// partitions, to find any whose work was missed.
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

// skipPeriod is a period in which a loop may skip recomputing how far all partitions are mirrored. The period ends at a deadline, or
// earlier if the ledger changes or, optionally, a partition's copy advances. The zero value has already ended.
type skipPeriod struct {
	version     LedgerVersion
	moves       uint64
	ignoreMoves bool // the period doesn't end when the copy of one of this instance's partitions advances
	until       time.Time
}

// newSkipPeriod starts a period in which the partitions' progress need not be read again. Call it before reading the progress, so that no
// change in between is missed.
func (s *Sync) newSkipPeriod(partitions int) skipPeriod {
	if s.o.Versions == nil {
		return skipPeriod{}
	}
	version, moves := s.o.Versions()
	partitions *= len(s.o.Clients.syncs) // Each wave examines the partitions of all waves.
	return skipPeriod{version: version, moves: moves, until: s.now().Add(active.ScanInterval(partitions))}
}

// canSkip reports whether a period in which the partitions' progress need not be read again still lasts.
func (s *Sync) canSkip(period skipPeriod) bool {
	if s.o.Versions == nil || !s.now().Before(period.until) || s.fenced() {
		return false
	}
	version, moves := s.o.Versions()
	return version == period.version && (period.ignoreMoves || moves == period.moves)
}

// observe updates which partitions the group offsets must wait for, from the partitions' states. It is called while no offset is waiting,
// and acts at most once per retryPause. If the source's high watermarks could change the outcome, observe returns how far each partition is
// mirrored. Otherwise it returns nil.
func (s *Sync) observe() map[partkey.Key]CopyProgress {
	b := &s.barrier
	now := s.now()
	if now.Sub(b.observed) < retryPause {
		return nil
	}
	if s.canSkip(b.skip) && (!b.needsEnds || !s.hasGroups.Load()) {
		// No partition's state has changed since the last call, so the partitions need not be examined. The source's high watermarks are
		// not needed either. They could not change which partitions the offsets wait for, or the source has no selected group.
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
