package engine

import (
	"fmt"
	"hash/maphash"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// Most partitions of a large mirror have nothing to do. So no loop goes over all of them. It takes either those that are
// active, or those that have changed since it last looked.

// These are the reasons for which a partition is active.
const (
	working active.Reason = 1 << iota // its goroutine runs
	copying                           // its pipeline flows, and is not quiet
	pending                           // see notePending
)

// notePending keeps a partition active while it needs something that only time or a poll brings. mu is held.
func (p *Partition) notePending() { p.member.Mark(pending, p.isPending()) }

func (p *Partition) isPending() bool {
	switch {
	case p.rec == nil || is[closed](p.state):
		return false
	case p.shadowing():
		return true
	case p.pendingCommand() != nil && !p.awaitsSwitch(): // a switch gives those to all, and wakes them itself
		return true
	case is[running](p.state):
		return false
	case is[complete](p.state):
		return p.pipe.Spooling()
	}
	return p.rec.State != epoch.StateStopped || p.pipe.Spooling() // no fetch tells its lag, or finds its chore due
}

// touchIn has the partition count as changed after d. mu is held.
func (p *Partition) touchIn(d time.Duration) {
	if p.reminder == nil {
		p.reminder = time.AfterFunc(d, p.member.Touch)
		return
	}
	p.reminder.Reset(d)
}

// Active returns the partitions that have something to do, in no order.
func (e *Engine) Active() []*Partition { return e.active.Active(nil) }

// Changed returns the partitions that are active or have changed since c, which it moves on. lost reports that one was removed.
func (e *Engine) Changed(c *active.Cursor) (parts []*Partition, lost bool) { return e.active.Since(c) }

// Working returns how many partitions have a goroutine now.
func (e *Engine) Working() int { return e.crew.Busy() }

// Now returns the moment from which [Engine.Changed] reports only later changes.
func (e *Engine) Now() active.Cursor { return e.active.Now() }

// Roster changes whenever a partition is added or removed.
func (e *Engine) Roster() active.Cursor { return e.active.Roster() }

// rouseUnheard ends the quiet of the partitions whose fetch session is overdue.
func (e *Engine) rouseUnheard() {
	e.workers.RouseUnheard(time.Now().Add(-e.Tuning.FetchWaitMax - measureLife))
}

// Vouched returns the earliest Safe and the latest Heard of the quiet partitions' readings. They hold for each running
// partition that a later call of [Engine.Changed] leaves out.
func (e *Engine) Vouched() (safe, heard time.Time) {
	e.rouseUnheard()
	return e.workers.Vouched()
}

// Missed is a quiet partition that seemed to have work.
type Missed struct {
	*Partition
	What  string
	since active.Cursor
}

// Audit looks at every quiet partition. A wake-up may still be on its way from the ledger, so only [Missed.Mend] is sure.
func (e *Engine) Audit() (found []Missed) {
	for _, p := range e.All() {
		if since, quiet := p.member.Quiet(); quiet {
			if what := p.audit(since); what != "" {
				found = append(found, Missed{p, what, since})
			}
		}
	}
	return found
}

// Mend wakes the partition. It returns false instead if something else has done so since the audit.
func (m Missed) Mend() bool {
	m.eng.mu.Lock() // whoever changes a partition marks it before giving up one of these locks
	defer m.eng.mu.Unlock()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pipe.Snapshot()
	if since, quiet := m.member.Quiet(); !quiet || since != m.since {
		return false
	}
	m.pipe.Rouse()
	m.wake.Wake()
	return true
}

// audited is what the last audit has seen of a quiet partition.
type audited struct {
	since  active.Cursor
	bounds uint64 // a hash
}

// audit names the work of a partition that has been quiet, that is not active, since a moment. Such work shows that a wake-up was missed.
// It returns "" if there is none.
func (p *Partition) audit(since active.Cursor) string {
	if what := p.pipe.Audit(); what != "" {
		return what
	}
	bounds, why := p.GroupBounds()
	p.eng.saving.Lock()
	defer p.eng.saving.Unlock()
	p.eng.mu.Lock()
	defer p.eng.mu.Unlock()
	p.mu.Lock()
	defer p.mu.Unlock()
	switch _, quiet := p.member.Quiet(); {
	case !quiet:
		return "" // It has become active meanwhile, so it will do its work anyway.
	case p.rec == nil || is[closed](p.state):
		return "" // It has not read its state from the ledger yet, or this instance has given it up.
	case p.due():
		return "" // A switch has moved the clients, and fails such partitions over a few at a time. So this one waits on purpose.
	}
	src := p.eng.source.Leader(p.topic, p.partition)
	dst := p.eng.dest.Leader(p.topic, p.partition)
	cp, ok := p.position(p.look(), false, false)
	was := p.audited
	p.audited = audited{since, maphash.Comparable(p.eng.seed, groups.Scope{Bounds: bounds, Why: why})}
	cp.CaughtUp = p.saved.CaughtUp
	switch {
	case was.since == since && was != p.audited:
		return "its bounds for groups have changed"
	case p.dueJob() != nil && !p.claimDue(), p.isPending(): // nothing announces a claim; see FollowJournal
		return fmt.Sprintf("it has a job as %T", p.state)
	case src.Known && src != p.src && !src.Older(p.src), dst.Known && dst != p.dst && !dst.Older(p.dst):
		return "it has another leader"
	case ok && cp != p.saved && p.eng.lookedAt(p, since):
		return "its checkpoint has changed"
	}
	return ""
}
