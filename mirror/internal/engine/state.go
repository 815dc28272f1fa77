package engine

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// A partition is in one state at a time. Each state is a type with a file of
// its own, holds what only it needs, and enters the next one itself:
//
//	state       in the ledger             leads to
//	aligning    LOG_ALIGNMENT             running, recovering
//	recovering  MIRRORING                 running, awaiting
//	awaiting    ULE_RECOVERY              running, recovering
//	running     MIRRORING, EPOCH_FENCING  recovering, awaiting, pausing, complete
//	complete    MIRRORING                 stopping, recovering
//	pausing     PAUSING                   idle
//	idle        PAUSED                    recovering
//	stopping    STOPPING                  stopped
//	stopped     STOPPED                   aligning
//	failed      FAILED                    the state before
//
// A stop command (command.go) leads from any state to stopping, and a hand-over to
// closed. The ledger is written before a state acts, so a new owner enters the same
// state and repeats its work.
//
// The pipeline flows only in running. Every other state has halted it.

type state interface {
	// next returns what the partition's goroutine has to do now, or nil. mu is held.
	next() job
}

// job is one step of a state. It runs without mu and may block. After an error the
// state is asked again.
type job = func(context.Context) error

// is reports whether s is the state S.
func is[S any](s state) bool {
	_, ok := any(s).(*S)
	return ok
}

// idle is the state of a partition that is paused, or whose topic the mirror doesn't
// select now.
type idle struct {
	start *stopped // see asStopped
}

func (*idle) next() job { return nil }

// closed is the last state: the partition is handed over, removed or fenced.
type closed struct{}

func (*closed) next() job { return nil }

// become changes the state. A closed partition stays closed, whatever its goroutine
// was about to do. mu is held.
func (p *Partition) become(s state) {
	if !is[closed](p.state) {
		p.state = s
	}
}

// look returns the pipeline as it is now, and brings the state in line with it. A pipeline that has a doubt halts under
// its own lock, and the state follows here. So ask the snapshot whether the partition runs, not the state. mu is held.
func (p *Partition) look() pipeline.Snapshot {
	s := p.pipe.Snapshot()
	if is[running](p.state) && !s.Flowing {
		d := p.pipe.Needs().Doubt
		p.state = &recovering{Partition: p, regen: &regen{why: d.Why, force: d.Force, hasCut: d.HasCut, cut: d.Cut}}
	}
	return s
}

// doubt sends a running partition into recovery, or adds r to the recovery that is under way. The outcome of a write in
// flight counts as unknown. mu is held.
func (p *Partition) doubt(r regen) {
	if is[running](p.state) {
		p.pipe.Abandon()
		p.look()
	}
	if s, ok := p.state.(*recovering); ok {
		s.regen = s.regen.merge(r)
	}
	p.wake.Wake()
}

// nextJob returns the most urgent thing to do, or nil.
func (p *Partition) nextJob() job {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.tellDemand()
	j := p.dueJob()
	if j == nil {
		p.notePending()
	}
	return j
}

// dueJob is nextJob while mu is held.
func (p *Partition) dueJob() job {
	p.look()
	needs := p.pipe.Needs()
	switch {
	case is[closed](p.state), p.rec == nil:
		return nil
	case p.superseded():
		return func(context.Context) error { return p.supersededBy() }
	case p.command() == nil && p.stopPause() > 0:
		wait := p.stopPause()
		return func(ctx context.Context) error {
			p.rest(ctx, wait)
			return ctx.Err()
		}
	case p.command() != nil || p.stepDue():
		return p.obey
	case needs.Err != nil && p.mayFail():
		return p.enterFailed
	case p.claimFirst():
		return p.claimNow
	}
	if j := p.state.next(); j != nil {
		return j
	}
	if needs.Chore == nil && is[running](p.state) && p.claimDue() {
		return p.claimNow
	}
	return needs.Chore
}

// enter enters the state that the ledger's record names. why is the cause to count a
// new generation under. mu is held.
func (p *Partition) enter(why string) {
	if is[closed](p.state) {
		return // the next owner acts on the record
	}
	p.pipe.Halt() // stopping and pausing wait for the write in flight
	copies := true
	switch p.rec.State {
	case epoch.StateStopped, epoch.StateStopping, epoch.StateFailed, epoch.StatePausing, epoch.StatePaused:
		copies = false
	}
	// The partition stays idle if it belongs to another mirror now, or if it would copy a topic that this mirror doesn't select (idleOnly).
	// The engine without a mirror's name runs the partitions of all mirrors that were removed from the configuration.
	otherMirror := p.rec.Mirror != p.eng.Mirror && p.eng.Mirror != ""
	rests := otherMirror || (copies && p.idleOnly)
	if rests || !copies || !p.mayFail() {
		p.pipe.Fail(nil) // a failure that waits concerns only a state that goes on copying
	}
	p.waiting = nil
	p.stepping = ""
	p.state = &idle{}
	if rests {
		return
	}
	switch p.rec.State {
	case epoch.StateLogAlignment:
		p.state = &aligning{afterCut: afterCut{Partition: p}, since: time.Now()}
	case epoch.StateEpochFencing, epoch.StateULERecovery, epoch.StateMirroring:
		p.state = &recovering{Partition: p, regen: &regen{why: why}}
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
	p.wake.Wake()
}

// waits is what a state is waiting for, for status and the log.
type waits struct {
	waiting    []string // ids of instances, or descriptions
	waitsSince time.Time
	waitTold   bool // the log has said so
}

// waitUnsaid is how long a wait stays out of the log, because every instance needs a moment to read a record. Status
// shows the wait at once.
const waitUnsaid = 2 * time.Second

// waitFor returns true if ids is empty. Otherwise it records ids as the reason for waiting, and pauses for about d at most.
func (p *Partition) waitFor(ctx context.Context, ids []string, d time.Duration) bool {
	p.mu.Lock()
	now := time.Now()
	switch {
	case len(ids) == 0:
		p.waitsSince = time.Time{}
	case p.waitsSince.IsZero():
		p.waitsSince = now
		p.waitTold = false
	case !p.waitTold && now.Sub(p.waitsSince) >= waitUnsaid:
		p.slog.Info("waiting", "state", p.rec.State, "for", ids)
		p.waitTold = true
	}
	p.waiting = ids
	// The pause grows with the time waited so far, so that a short wait stays short.
	d = min(d, max(now.Sub(p.waitsSince), leastWait))
	p.mu.Unlock()
	if len(ids) > 0 {
		defer p.eng.waiters.Add(-1)
		p.rest(ctx, max(d, time.Duration(p.eng.waiters.Add(1))*waitEach))
	}
	return len(ids) == 0
}

// instances returns the ids of the instances that have not yet read the newest record.
func (p *Partition) instances() []string {
	s := p.eng.Store.Partition(p.topic, p.partition)
	if s == nil {
		return nil
	}
	return p.eng.Store.Waiting(s, p.eng.Unclean(p.topic))
}

const (
	awaitPause = 50 * time.Millisecond
	leastWait  = 5 * time.Millisecond
	// waitEach lengthens the pause for each partition that waits, or thousands would starve the work that they wait for.
	waitEach = 50 * time.Microsecond
)
