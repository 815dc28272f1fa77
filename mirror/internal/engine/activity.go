package engine

import (
	"fmt"
	"hash/maphash"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// Most partitions of a large mirror have nothing to do, and are called inactive. Periodic tasks therefore don't loop over all partitions. A
// task processes either the active partitions, or the partitions that have changed since its last run.

// These are the reasons for which a partition is active.
const (
	working active.Reason = 1 << iota // the partition's goroutine is running
	copying                           // the partition's pipeline is running, and is not idle
	pending                           // the partition waits for a timer or a poll; see updatePending
)

// updatePending keeps a partition active while the partition waits for a timer or a poll, because no event would wake it. The caller holds
// mu.
func (p *Partition) updatePending() { p.activity.SetReason(pending, p.isPending()) }

func (p *Partition) isPending() bool {
	switch {
	case p.rec == nil || is[closed](p.state):
		return false
	case p.rebuilding():
		return true
	case p.pendingCommand() != nil && !p.hasPreparedFailover():
		// A command is waiting to be applied, so the partition must be polled. The exception is a failover command that a switch has stored
		// in advance, because the switch wakes the partition itself.
		return true
	case is[running](p.state):
		return false
	case is[caughtUp](p.state):
		return p.pipe.Spooling()
	}
	// The partition doesn't fetch, so only a poll can measure its lag, or notice that its spool needs work.
	return p.rec.State != epoch.StateStopped || p.pipe.Spooling()
}

// markChangedAfter makes [Engine.Changed] return the partition once d has passed. The caller holds mu.
func (p *Partition) markChangedAfter(d time.Duration) {
	if p.reminder == nil {
		p.reminder = time.AfterFunc(d, p.activity.Touch)
		return
	}
	p.reminder.Reset(d)
}

// Active returns the partitions that have something to do, in no order.
func (e *Engine) Active() []*Partition { return e.active.Active(nil) }

// Changed returns the partitions that have work now, or have changed since the cursor c. It then advances c. lost reports that a partition
// was removed meanwhile.
func (e *Engine) Changed(c *active.Cursor) (parts []*Partition, lost bool) { return e.active.Since(c) }

// Working returns how many partitions have a goroutine now.
func (e *Engine) Working() int { return e.runner.Busy() }

// ChangeCursor returns a cursor with which [Engine.Changed] reports only the changes that happen after this call.
func (e *Engine) ChangeCursor() active.Cursor { return e.active.Now() }

// RosterVersion returns a value that changes whenever a partition is added or removed.
func (e *Engine) RosterVersion() active.Cursor { return e.active.LastAddOrRemove() }

// wakeOverdue activates the inactive partitions whose fetch session has not had a response in time.
func (e *Engine) wakeOverdue() {
	e.workers.ActivateUnconfirmed(time.Now().Add(-e.Tuning.FetchWaitMax - responseGrace))
}

// InactiveFetchTimes summarises the fetches of all partitions that are mirroring but have nothing to copy. These are the mirroring
// partitions that the next call of [Engine.Changed] leaves out.
//
// The first result is the oldest send time among these partitions' last Fetch requests. All of their copies were caught up at that time.
// The second result is when the newest Fetch response arrived.
func (e *Engine) InactiveFetchTimes() (safe, heard time.Time) {
	e.wakeOverdue()
	return e.workers.IdleConfirmedAt()
}

// MissedWakeUp describes a partition that is marked as inactive although it seems to have work. [Engine.Audit] returns these, so that the
// caller can wake partitions whose wake-up was lost.
type MissedWakeUp struct {
	*Partition
	What  string
	since active.Cursor
}

// Audit checks every inactive partition, and returns those that seem to have work. A wake-up from the ledger may still be on its way, so
// only [MissedWakeUp.WakeIfStillInactive] can confirm that a wake-up was missed.
func (e *Engine) Audit() (found []MissedWakeUp) {
	for _, p := range e.All() {
		if since, inactive := p.activity.Idle(); inactive {
			if what := p.audit(since); what != "" {
				found = append(found, MissedWakeUp{p, what, since})
			}
		}
	}
	return found
}

// WakeIfStillInactive wakes the partition if it has stayed inactive since [Engine.Audit] found that it has work. It reports whether it has
// woken the partition.
func (m MissedWakeUp) WakeIfStillInactive() bool {
	// Another goroutine may have given the partition work, and be about to mark it as changed. That goroutine holds the engine's, the
	// partition's or the pipeline's lock until it has done so. Taking all three locks first thus avoids a false alarm.
	m.eng.mu.Lock()
	defer m.eng.mu.Unlock()
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pipe.Snapshot()
	if since, inactive := m.activity.Idle(); !inactive || since != m.since {
		return false
	}
	m.pipe.Activate()
	m.task.Wake()
	return true
}

// auditSnapshot is the data that the periodic check for missed wake-ups last saw of an inactive partition. The next check compares with it,
// to detect that the partition has changed without being marked as active.
type auditSnapshot struct {
	since  active.Cursor
	bounds uint64 // a hash of the result of GroupBounds
}

// audit looks for overlooked work in a partition that is marked as having none. It returns a description of the work, or "". Any work means
// that some code has failed to wake the partition. since identifies the moment at which the partition was marked.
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
	switch _, inactive := p.activity.Idle(); {
	case !inactive:
		return "" // The partition has become active meanwhile, so it will do its work anyway.
	case p.rec == nil || is[closed](p.state):
		return "" // The partition has not read its state from the ledger yet, or this instance has given the partition up.
	case p.failoverDue():
		// A switch has moved the clients, and now fails the partitions over a few at a time. So this partition is waiting on purpose.
		return ""
	}
	src := p.eng.source.Leader(p.topic, p.partition)
	dst := p.eng.dest.Leader(p.topic, p.partition)
	cp, ok := p.buildCheckpoint(p.syncState(), false, false)
	was := p.lastAudit
	p.lastAudit = auditSnapshot{since, maphash.Comparable(p.eng.seed, groups.PartitionView{Bounds: bounds, Why: why})}
	cp.CaughtUp = p.saved.CaughtUp
	switch {
	case was.since == since && was != p.lastAudit:
		return "its bounds for groups have changed"
	case p.dueJob() != nil && !p.takeoverDue(), p.isPending():
		// The partition has work that should have woken it. One job is exempt: telling the fronts, for zero_loss, that this instance now
		// mirrors the partition. That job never causes a wake-up, because FollowJournal polls for it.
		return fmt.Sprintf("it has a job as %T", p.state)
	case src.Known && src != p.src && !src.OlderThan(p.src), dst.Known && dst != p.dst && !dst.OlderThan(p.dst):
		return "it has another leader"
	case ok && cp != p.saved && p.eng.checkpointTaken(p, since):
		return "its checkpoint has changed"
	}
	return ""
}
