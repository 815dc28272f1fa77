package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// A partition is in one state at a time. Each state is a type that holds its own data, and enters the next state itself. This list shows
// each type, with the state that the ledger has meanwhile in brackets:
//   - aligning (LOG_ALIGNMENT) leads to running or recovering.
//   - recovering (MIRRORING) leads to running or uleRecovery.
//   - uleRecovery (ULE_RECOVERY) leads to running or recovering.
//   - running (MIRRORING or EPOCH_FENCING) leads to recovering, uleRecovery, pausing or caughtUp.
//   - caughtUp (MIRRORING) leads to stopping or recovering.
//   - pausing (PAUSING) leads to idle.
//   - idle (PAUSED) leads to recovering.
//   - stopping (STOPPING) leads to stopped.
//   - stopped (STOPPED) leads to aligning.
//   - failed (FAILED) leads back to the previous state.
//   - closed is final, and is entered when the partition passes to another instance.
//
// A failover command (command.go) leads from any state to stopping. A state is written to the ledger before its work begins, so the next
// instance that mirrors the partition enters the same state and repeats the work.
//
// Batches are copied only in the state running.

// state is one state in the state machine of a mirrored partition, such as copying, pausing or failing over. The current state decides
// which job the partition's goroutine does next.
type state interface {
	// next returns the job that the partition's goroutine must do now, or nil. The caller holds mu.
	next() job
}

// job is a function that performs one step of work in a partition's current state, such as a ledger write. The partition's goroutine runs
// it without holding mu, so it may block. After an error, the goroutine gets the next job from the state again.
type job = func(context.Context) error

// is reports whether s is the state S.
func is[S any](s state) bool {
	_, ok := any(s).(*S)
	return ok
}

// idle is the state of a partition that has no work, because it is paused, or because the mirror doesn't select its topic now.
type idle struct {
	// forFailback is set if a failback is requested while the partition is idle. It keeps the progress of checking whether that failback
	// can succeed.
	forFailback *stopped
}

func (*idle) next() job { return nil }

// closed is the final state of a partition on this instance. The partition does no more work, because it was removed or another instance
// has taken it over.
type closed struct{}

func (*closed) next() job { return nil }

// become sets the partition's state to s, unless the partition is closed. The caller holds mu.
func (p *Partition) become(s state) {
	if !is[closed](p.state) {
		p.state = s
	}
}

// syncState returns a snapshot of the pipeline, and moves the partition from running to recovering if the pipeline has halted. The pipeline
// halts under its own lock, so p.state can lag behind. To find out whether the partition is copying, check the snapshot and not p.state.
// The caller holds mu.
func (p *Partition) syncState() pipeline.Snapshot {
	s := p.pipe.Snapshot()
	if is[running](p.state) && !s.Running {
		d := p.pipe.Needs().HaltReason
		p.state = &recovering{
			Partition: p,
			request:   &recoveryRequest{why: d.Why, force: d.Force, hasTruncation: d.Truncate, truncateAt: d.TruncateAt},
		}
	}
	return s
}

// requestRecovery makes a partition halt its copying, read the end of the destination's log again, and change the log as r describes. If
// that work is already under way, r is added to it. The outcome of a write in flight counts as unknown. The caller holds mu.
func (p *Partition) requestRecovery(r recoveryRequest) {
	if is[running](p.state) {
		p.pipe.Abandon()
		p.syncState()
	}
	if s, ok := p.state.(*recovering); ok {
		s.request = s.request.merge(r)
	}
	p.task.Wake()
}

// nextJob returns the partition's most urgent job, or nil.
func (p *Partition) nextJob() job {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.updatePriority()
	j := p.dueJob()
	if j == nil {
		p.updatePending()
	}
	return j
}

// dueJob returns the partition's most urgent job, or nil. The caller holds mu.
func (p *Partition) dueJob() job {
	p.syncState()
	needs := p.pipe.Needs()
	switch {
	case is[closed](p.state), p.rec == nil:
		return nil
	case p.superseded():
		return func(context.Context) error { return p.supersededError() }
	case p.readyCommand() == nil && p.failoverBackoff() > 0:
		wait := p.failoverBackoff()
		return func(ctx context.Context) error {
			p.sleep(ctx, wait)
			return ctx.Err()
		}
	case p.readyCommand() != nil || p.transitionDue():
		return p.applyCommand
	case needs.Err != nil && p.mayFail():
		return p.enterFailed
	case p.takeoverComesFirst():
		return p.announceTakeover
	}
	if j := p.state.next(); j != nil {
		return j
	}
	if needs.Chore == nil && is[running](p.state) && p.takeoverDue() {
		return p.announceTakeover
	}
	return needs.Chore
}

// enter puts the partition into the state that its ledger entry names. The argument is a reason, such as "resume". It becomes the label
// cause of the metric generations_total, if mirroring resumes with a new range of the log. The caller holds mu.
func (p *Partition) enter(why string) {
	if is[closed](p.state) {
		return // The next instance that mirrors the partition will enter the state.
	}
	p.pipe.Halt() // Halt doesn't wait for a write in flight. A failover or a pause waits for that write later.
	copies := true
	switch p.rec.State {
	case epoch.StateStopped, epoch.StateStopping, epoch.StateFailed, epoch.StatePausing, epoch.StatePaused:
		copies = false
	}
	// The partition stays idle if it now belongs to another mirror. It also stays idle if it would have to copy a topic that this mirror
	// doesn't select. The engine with an empty mirror name runs the partitions of all mirrors that were removed from the configuration.
	otherMirror := p.rec.Mirror != p.eng.Mirror && p.eng.Mirror != ""
	rests := otherMirror || (copies && p.unselected)
	if rests || !copies || !p.mayFail() {
		p.pipe.Fail(nil) // Clear the pipeline's pending error, which matters only if the partition goes on copying.
	}
	p.waiting = nil
	p.transitionFrom = ""
	p.state = &idle{}
	if rests {
		return
	}
	switch p.rec.State {
	case epoch.StateLogAlignment:
		p.state = &aligning{afterTruncation: afterTruncation{Partition: p}, since: time.Now()}
	case epoch.StateEpochFencing, epoch.StateULERecovery, epoch.StateMirroring:
		p.state = &recovering{Partition: p, request: &recoveryRequest{why: why}}
	case epoch.StatePausing:
		p.state = &pausing{Partition: p, since: time.Now()}
	case epoch.StateStopping:
		p.state = &stopping{Partition: p, since: time.Now()}
	case epoch.StateStopped:
		p.enterStopped()
	case epoch.StateFailed:
		p.state = &failed{Partition: p}
		p.pipe.SetError(p.rec.Error, true)
	}
	p.task.Wake()
}

// waitState says which instances or conditions a partition is waiting for, and since when. It is shown in the partition's status, and
// logged if the wait lasts long.
type waitState struct {
	waiting    []string // ids of instances, or descriptions of conditions
	waitsSince time.Time
	waitLogged bool // this wait has been logged
}

// waitLogDelay is how long a partition must have waited for other instances, or for some condition, before that is logged. Short waits are
// normal, because every instance needs a moment to read a ledger entry. The status shows a wait at once.
const waitLogDelay = 2 * time.Second

// waitFor reports whether the partition has nothing left to wait for. ids lists what is still missing: the ids of lagging instances, or
// descriptions of conditions. If the list is not empty, waitFor shows it in the partition's status, and pauses for up to about d.
func (p *Partition) waitFor(ctx context.Context, ids []string, d time.Duration) bool {
	p.mu.Lock()
	now := time.Now()
	switch {
	case len(ids) == 0:
		p.waitsSince = time.Time{}
	case p.waitsSince.IsZero():
		p.waitsSince = now
		p.waitLogged = false
	case !p.waitLogged && now.Sub(p.waitsSince) >= waitLogDelay:
		p.slog.Info("waiting", "state", p.rec.State, "for", ids)
		p.waitLogged = true
	}
	p.waiting = ids
	// The pause grows with the time waited so far, so that a short wait stays short.
	d = min(d, max(now.Sub(p.waitsSince), minWaitPause))
	p.mu.Unlock()
	if len(ids) > 0 {
		defer p.eng.waiters.Add(-1)
		p.sleep(ctx, max(d, time.Duration(p.eng.waiters.Add(1))*pausePerWaiter))
	}
	return len(ids) == 0
}

// laggingInstances returns the ids of the instances that have not yet read the partition's newest state from the ledger.
func (p *Partition) laggingInstances() []string {
	s := p.eng.Store.Partition(p.topic, p.partition)
	if s == nil {
		return nil
	}
	return p.eng.Store.Waiting(s, p.eng.FollowsUnclean(p.topic))
}

const (
	awaitPause   = 50 * time.Millisecond
	minWaitPause = 5 * time.Millisecond
	// pausePerWaiter is how much the pause in waitFor grows with each waiting partition. Otherwise thousands of polling partitions would
	// starve the work that they are waiting for.
	pausePerWaiter = 50 * time.Microsecond
)
