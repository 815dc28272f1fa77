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

// needsWork reports whether a step of a cycle would find anything in a partition, now or later.
func (s *Sync) needsWork(p *Part) bool {
	r := p.report
	switch {
	case p.unsaved:
		return true // Its note about copied offsets may have to be written.
	case mirrored(p) && (p.began > s.plan.done || p.bounds.NextStart+p.heldStart > 0):
		return true // No whole sweep has covered it yet, or a log start has yet to pass the gate.
	case p.bounds.Omitted > 0 && !p.stopped:
		return true // Groups may stand below the start of its copy, which status has to tell.
	case p.local() && (r == nil || r.Stop == nil):
		return true // The report of its stop has yet to be loaded.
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

// observe lets a gate at which nothing waits see the partitions' states, at most once in retryPause. It returns the
// reach if the source's ends could change who is excused, and otherwise nil.
func (s *Sync) observe() map[partkey.Key]Reach {
	t := &s.gate
	now := s.now()
	if now.Sub(t.observed) < retryPause {
		return nil
	}
	if s.lasts(t.rest) && (!t.recovering || !s.busy.Load()) {
		// No partition's state has changed, and the source's ends are of no use: they could change no partition's excuse, or the
		// source has no group to hold back.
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
