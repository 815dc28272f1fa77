package mirror

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// Partition is one mirrored partition: a pipeline that fetchers and writers drive
// (pipeline.go), and a goroutine that takes it from state to state (state.go). The
// pipeline's lock guards the fields here too.
type Partition struct {
	pipeline
	waits
	idleOnly bool   // the mirror doesn't select the topic: it can be stopped, and is not mirrored
	stop     func() // ends run and waits for it

	tries []*ledger.Record // the ledger writes since rec that failed, and may have landed
	// stepping is the ledger state that a transition began in. rec is ahead of it
	// when a write of unknown outcome has landed.
	stepping ledger.State

	probe   sourceProbe       // what a stop or a lag check heard from the source
	lastTS  int64             // the largest timestamp of the last live batch in ms, or -1
	outside int               // failures in a row for reasons outside of the data (failure.outside)
	saved   ledger.Checkpoint // the checkpoint that was handed out last
	closed  bool              // shutdown was called
}

// named is a partition that has nothing but its name, for requests that take a list.
func named(topic string, partition int32) *Partition {
	return &Partition{pipeline: pipeline{topic: topic, partition: partition}}
}

func newPartition(e *Engine, s Spec) *Partition {
	p := &Partition{idleOnly: s.Idle, stop: func() {}, lastTS: -1, saved: ledger.Checkpoint{Position: -1}}
	p.pipeline = pipeline{
		eng: e, topic: s.Topic, partition: s.Partition, compacted: s.Compacted, dest: e.reader(s.Topic, s.Partition, s.Compacted),
		slog: e.Logger.With("mirror", e.Mirror, "topic", s.Topic, "partition", s.Partition),
		met:  e.Metrics.partition(e.Mirror, s.Topic),
		of:   p, wake: make(wakeChan, 1), state: &idle{}, todo: todo{advance: -1},
		reading:    reading{src: conns.Leader{Broker: -1, Epoch: -1}, asked: -1, held: heldBack{offset: -1}},
		writing:    writing{dst: conns.Leader{Broker: -1, Epoch: -1}, unsure: -1, mayShow: -1},
		compaction: compaction{keepTombs: s.KeepsTombs},
		stats:      stats{sourceStart: -1, sourceEnd: -1, sourceHigh: -1, verified: -1, caughtUp: time.Now()},
	}
	if p.keepTombs <= 0 {
		p.keepTombs = 24 * time.Hour // Kafka's default
	}
	e.Metrics.add(p)
	return p
}

// tries counts the failures since the last success, separately for each cause. A new cause, as at the end of an outage,
// is thus retried soon, and two alternating causes can't keep each other's pauses short.
type tries map[string]int

// failed counts a failure and returns the number of earlier ones with that cause.
func (t tries) failed(cause string) int {
	n := t[cause]
	t[cause]++
	return n
}

// setTodoErr makes the partition fail. mu is held.
func (p *pipeline) setTodoErr(err error) {
	switch p.state.(type) {
	case *closed, *failed, *stopped, *idle:
		return
	}
	p.todo.err = err
	p.wake.wake()
}

// run is the partition's own goroutine.
func (p *Partition) run(ctx context.Context) {
	if !p.begin() {
		return
	}
	for failed := (tries{}); ctx.Err() == nil; {
		job := p.nextJob()
		if job == nil {
			select {
			case <-p.wake:
			case <-ctx.Done():
			}
			continue
		}
		err := job(ctx)
		switch {
		case err == nil:
			clear(failed)
		case canceled(ctx):
			return
		case errors.Is(err, ledger.ErrFenced):
			p.slog.Info("another instance owns the partition now")
			p.mu.Lock()
			p.state = &closed{}
			p.dropQueue()
			p.live.Retract()
			p.mu.Unlock()
			p.eng.Fenced(p.topic, p.partition)
			return
		default:
			p.note(err)
			var f *fault.Failure
			if errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.ClusterAuthorizationFailed) {
				err = &fault.Failure{Reason: fault.Auth, Err: fmt.Errorf("the user of Lockstep lacks a right (source: READ and DESCRIBE on the topic; destination: READ, WRITE and DESCRIBE): %w", err)}
			}
			if errors.As(err, &f) {
				p.mu.Lock()
				failing := false
				if p.todo.err == nil { // otherwise a failing command keeps coming first, and needs the pause below
					p.setTodoErr(f)
					failing = p.todo.err != nil
				}
				p.mu.Unlock()
				if failing {
					continue
				}
				// STOPPED never becomes FAILED.
			}
			try := failed.failed(fault.Code(err))
			d := fault.Pause(try, fault.PauseMin, fault.PauseMax)
			level := slog.LevelDebug
			if try%10 == 5 { // warn late, because a new topic briefly has no leader
				level = slog.LevelWarn
			}
			p.slog.Log(ctx, level, "will try again", "err", err, "cause", fault.Code(err), "in", d)
			p.eng.RefreshSource()
			p.eng.RefreshDest()
			p.rest(ctx, d)
		}
	}
}

// rest waits for d or until ctx ends. A wake-up, such as for a new leader, ends the wait early.
func (p *Partition) rest(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-p.wake:
	case <-ctx.Done():
	}
}

// begin enters the state that the ledger names. It returns false if the partition has no usable record.
func (p *Partition) begin() bool {
	snap := p.eng.Store.Partition(p.topic, p.partition)
	if snap == nil {
		p.slog.Error("the ledger has no record of the partition")
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.live = snap.Live
	err := snap.Err
	if err == nil && snap.Record.Log.Open() == nil && begunState(snap.Record) {
		err = fmt.Errorf("the ledger's entry %s says %s, and has no log", snap.Record.Key(), snap.Record.State)
	}
	if err != nil {
		// The partition writes nothing. It reads a repaired entry at its next start.
		p.state = &failed{Partition: p}
		p.errOp = err.Error()
		p.report()
		p.slog.Error("the ledger's entry can't be used", "err", err)
		return false
	}
	p.rec, p.log = snap.Record, snap.Record.Work()
	p.enter("take-over")
	return true
}

// note remembers an error for describe and metrics.
func (p *Partition) note(err error) {
	p.mu.Lock()
	if !is[failed](p.state) { // the reason for FAILED is more useful
		p.errOp = err.Error()
	}
	p.report()
	p.mu.Unlock()
}

// poke lets the partition look at the ledger again.
func (p *Partition) poke() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.rec != nil && (p.command() != nil || p.superseded() || p.holdDue() || p.spoolJob() != nil) {
		p.wake.wake()
	}
}

// checkpoint returns the current checkpoint. ok is false if it has not changed since the last call, or if none may be
// written now. final says that the partition has ended here, and clean that no write was in flight then.
func (p *Partition) checkpoint(final, clean bool) (cp ledger.Checkpoint, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.rec == nil || p.log == nil || p.log.Open() == nil || p.live == nil {
		return cp, false
	}
	paused := is[idle](p.state) && p.everRan && p.rec.State == epoch.StatePaused
	if !is[running](p.state) && !paused && (!final || !is[closed](p.state) || !clean) || p.suspect != nil || p.awaits > p.tail.Position && !p.shadowing() {
		return cp, false
	}
	cp = ledger.Checkpoint{
		Topic: p.topic, Partition: p.partition, Lineage: p.rec.Lineage, Gen: p.tail.Gen, Under: p.tail.Under,
		V: p.tail.VEnd, ChainEnd: p.tail.ChainEnd, P: p.tail.P,
		Position: p.tail.Position, LastEpoch: p.tail.Epoch,
		EndShown: p.live.Tail().EverShown, SourceEnd: p.stats.sourceEnd, Open: p.tail.OpenAt,
		Released: final && clean, StateEpoch: p.rec.StateEpoch,
	}
	if p.shadowing() {
		cp.EndShown = max(cp.EndShown, p.rec.Shadow.Target)
	}
	if p.mayShow < 0 {
		cp.SourceEnd = -1 // readers may have seen more than the end that the source reported
	}
	// On a compacted topic the time counts even if nothing else is new (M26).
	if p.compacted && (p.caught.IsZero() || p.caught.Sub(p.saved.CaughtUp) < p.keepTombs/24 && !p.saved.CaughtUp.IsZero()) {
		cp.CaughtUp = p.saved.CaughtUp
	} else if p.compacted {
		cp.CaughtUp = p.caught
	}
	if cp == p.saved {
		return cp, false
	}
	if p.compacted {
		cp.CaughtUp = p.caught
	}
	p.saved = cp
	cp.CaughtUp = p.caught // tells an owner that never reaches the source when it was last heard
	cp.At = time.Now()
	return cp, true
}

// quiesce stops fetching and writing, and waits for the write in flight. It reports whether the outcome of every write
// is known.
func (p *Partition) quiesce(ctx context.Context) bool {
	p.mu.Lock()
	was := p.state
	p.state = &closed{}
	p.dropQueue()
	var settled chan struct{}
	if p.inflight != nil {
		settled = make(chan struct{})
		p.idle = settled
	}
	p.mu.Unlock()
	if !is[running](was) && (!is[idle](was) || !p.everRan) {
		return false
	}
	if settled != nil {
		select {
		case <-settled:
		case <-ctx.Done():
			return false
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.unsure < 0
}

// shutdown forgets everything; the partition is not used again.
func (p *Partition) shutdown() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return
	}
	p.closed = true
	p.state = &closed{}
	p.inflight = nil
	p.dropQueue()
	p.dropWindows()
	p.settled()
	if p.live != nil {
		p.live.Retract()
	}
	p.eng.Metrics.remove(p)
}

// Status is what describe says about a partition.
type Status struct {
	State       ledger.State
	Failed      bool
	Error       string // the most recent error; empty after a success
	Position    int64  // first source offset not yet mirrored
	VirtualEnd  int64
	SourceStart int64 // -1: not known
	SourceEnd   int64 // last stable offset; -1: not known
	SourceEpoch int32
	DestEpoch   int32
	LastFetch   time.Time
	LastAppend  time.Time
	// Waiting lists the instances or conditions that LOG_ALIGNMENT, ULE_RECOVERY or STOPPING waits for.
	Waiting []string
	Left    *ledger.Left // what the newest stop left behind
}

// Status is a snapshot for describe.
func (p *Partition) Status() Status {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := Status{
		State: epoch.StateUnknown, Failed: is[failed](p.state), Error: p.errOp,
		Position: p.tail.Position, VirtualEnd: p.tail.VEnd,
		SourceStart: p.stats.sourceStart, SourceEnd: p.stats.sourceEnd,
		SourceEpoch: p.src.Epoch, DestEpoch: p.dst.Epoch,
		LastFetch: p.stats.lastFetch, LastAppend: p.stats.lastAppend,
	}
	s.Waiting = p.waiting
	if p.rec != nil {
		s.State, s.Left = p.rec.State, p.rec.Left
	}
	if s.Failed {
		s.State = epoch.StateFailed
	}
	return s
}
