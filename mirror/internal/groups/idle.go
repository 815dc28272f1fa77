package groups

import (
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
)

// A cycle looks only at the partitions that have changed, and its steps go over those that are unsettled. But the reach of
// all partitions is one map, and two loops need it now and then. Each does without it while nothing has changed that it
// cares about, for at most [active.Pace].

// unsettled is the one reason for which a partition is active here.
const unsettled active.Reason = 1

// unsettle must follow every change that may make [Sync.needsWork] true.
func (p *Part) unsettle() {
	if p.member != nil {
		p.member.Mark(unsettled, true)
	}
}

// needsWork reports whether the loop that syncs the groups must keep looking at a partition, in each of its turns, or cycles.
// r is the partition's report, the ledger entry that lists the offsets which a failover or an operator's sync has not copied.
func (s *Sync) needsWork(p *Part) bool {
	r := p.report
	switch {
	case p.unsaved:
		return true // The ledger's list of the groups whose offsets here are copies may have to be written.
	case mirrored(p) && (p.began > s.plan.done || p.bounds.NextStart+p.heldStart > 0):
		// Not all groups have been read since its mirroring began. Or the source has a new log start, which the copy follows only
		// when the records that were written before it are mirrored.
		return true
	case p.bounds.Omitted > 0 && !p.stopped:
		return true // The copy begins above the source's log start. Status must warn of groups that stand in between.
	case p.local() && (r == nil || r.Stop == nil):
		return true // It is STOPPED, and the report of that failover has yet to be loaded.
	}
	// Its report has yet to be stored, or lists offsets that have yet to be written.
	return r != nil && (r.unsaved || slices.ContainsFunc(r.Behind, func(o groupreport.Offset) bool { return o.Owed }))
}

// unsettled returns the partitions for which [Sync.needsWork] may be true.
func (s *Sync) unsettled() []*Part { return s.active.Active(nil) }

// calm lets the partitions fall quiet that need no more work, and audits the others now and then.
func (s *Sync) calm() {
	for _, p := range s.unsettled() {
		p.member.Mark(unsettled, s.needsWork(p))
	}
	if s.now().Before(s.auditDue) {
		return
	}
	n := 0
	for p := range s.parts {
		n++
		if _, quiet := p.member.Quiet(); quiet && s.needsWork(p) {
			active.Missed(s.log, "its groups", "topic", p.Topic, "partition", p.Partition)
			p.unsettle()
		}
	}
	s.auditDue = s.now().Add(active.Pace(n))
}

// Entries changes with all that decides the partitions' motions and owners.
type Entries struct {
	Changes uint64 // of records and commands
	Switch  int64  // the sum of the numbers of the switches' states, of the mirror and its waves
	Mine    [ledger.Partitions]bool
}

// rest is a time without the reach. The zero value is over.
type rest struct {
	entries Entries
	moves   uint64
	anyMove bool // it doesn't end when a partition here moves
	until   time.Time
}

// newRest must be called before the reach is taken after which the rest begins.
func (s *Sync) newRest(partitions int) rest {
	if s.o.Versions == nil {
		return rest{}
	}
	entries, moves := s.o.Versions()
	partitions *= len(s.o.Common.syncs) // each wave looks at the partitions of all
	return rest{entries: entries, moves: moves, until: s.now().Add(active.Pace(partitions))}
}

func (s *Sync) lasts(r rest) bool {
	if s.o.Versions == nil || !s.now().Before(r.until) || s.fenced() {
		return false
	}
	entries, moves := s.o.Versions()
	return entries == r.entries && (r.anyMove || moves == r.moves)
}

// observe shows the partitions' states to s.gate while no offset waits there, at most once in retryPause. s.gate holds offsets back
// until all partitions have caught up, but excuses some, such as stuck ones. observe returns the reach, which says how far each partition
// is mirrored, if the source's high watermarks could change which are excused (recovering). Otherwise it returns nil.
func (s *Sync) observe() map[partkey.Key]Reach {
	t := &s.gate
	now := s.now()
	if now.Sub(t.observed) < retryPause {
		return nil
	}
	if s.lasts(t.rest) && (!t.recovering || !s.busy.Load()) {
		// No partition's state has changed since the last look (lasts), so a look at all of them is spared. The high watermarks are not
		// needed either: they could change no excuse, or the source has no selected group (busy).
		return nil
	}

	next := s.newRest(len(t.standings))
	reach := s.reach()
	t.observe(reach, now)
	next.anyMove = true
	t.rest = next
	if !t.recovering {
		return nil
	}
	return reach
}
