package engine

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// Partition is one mirrored partition. Its goroutine takes it from state to state (state.go), and owns the pipeline
// that copies its batches.
type Partition struct {
	eng       *Engine
	topic     string
	partition int32
	compacted bool
	keepTombs time.Duration // the source's delete.retention.ms
	idleOnly  bool          // the mirror doesn't select the topic: it can be stopped, and is not mirrored
	pipe      *pipeline.Pipeline
	dest      *destlog.Reader
	producers producers.Table // the newest batches of each producer on the source
	slog      *slog.Logger
	met       *partMetrics
	past      incidents
	wake      *jobs.Task // runs the goroutine
	member    *active.Member[*Partition]
	filling   fillState // only the goroutine changes it
	begun     bool      // only the goroutine uses it
	// keepsStart says that the source's log start belongs to a disaster, so a stop must not take it over either.
	keepsStart atomic.Bool

	mu    sync.Mutex // guards all that follows
	state state      // may still be running after the pipeline has halted, until look is called
	waits
	// rec is nil until the goroutine has begun, and stays so if the entry can't be used. Others see the partition as soon as
	// it is added, so every exported method must work without it. The pipeline has the same one; see setRecord.
	rec   *ledger.PartitionState
	live  *ledger.LocalState
	tries []*ledger.PartitionState // the ledger writes since rec that failed, and may have landed
	// stepping is the ledger state that a transition began in. rec is ahead of it
	// when a write of unknown outcome has landed.
	stepping ledger.State
	saved    ledger.Checkpoint // the checkpoint that was handed out last
	claimed  claim             // zeroloss.go
	reminder *time.Timer       // see touchIn
	audited  audited

	src, dst  conns.Leader // the pipeline has the same ones
	goneSince time.Time    // since when the source's metadata lacks the topic
	overtaken time.Time    // since when the source's log start lies above the position
	probe     sourceProbe  // what a stop or a lag check heard from the source

	taken      time.Time // when this process took the partition on
	aligned    time.Time // when this process last began or cut the log; zero if it has not
	everRan    bool      // the pipeline's tail is the end of the log
	lastTS     int64     // the largest timestamp of the last live batch in ms, or -1
	outside    int       // failures in a row for reasons outside of the data ([fault.Error.Outside])
	appended   int64     // the bytes that the pipeline had appended at the last failure
	closed     bool      // shutdown was called
	compaction           // compacted_rebuild.go
}

func newPartition(e *Engine, s Spec) *Partition {
	p := &Partition{
		eng: e, topic: s.Topic, partition: s.Partition, compacted: s.Compacted, keepTombs: s.KeepsTombs, idleOnly: s.Idle,
		dest:  e.Reader(s.Topic, s.Partition, s.Compacted),
		met:   e.countersOf(s.Topic),
		taken: time.Now(),
		state: &idle{}, src: conns.NoLeader(), dst: conns.NoLeader(), lastTS: -1, saved: ledger.Checkpoint{Position: -1},
	}
	p.slog = slog.New(partitionLog{p})
	if p.keepTombs <= 0 {
		p.keepTombs = 24 * time.Hour // Kafka's default
	}
	p.member = e.active.Outsider(p)
	p.wake = e.crew.Add(p.run, func(busy bool) { p.member.Mark(working, busy) })
	p.pipe = pipeline.New(e.workers, pipeline.Options{
		Topic: s.Topic, Partition: s.Partition, Compacted: s.Compacted, KeepTombs: p.keepTombs,
		Logger: p.slog, Counters: &p.met.Counters, Producers: &p.producers, Wake: p.wake.Wake,
		Stirred: func(awake bool) { p.member.Mark(copying, awake) },
	})
	p.member.Join()
	e.Metrics.add(p)
	return p
}

// Key names the partition.
func (p *Partition) Key() partkey.Key { return partkey.Of(p.topic, p.partition) }

// Idle is [Spec].Idle.
func (p *Partition) Idle() bool { return p.idleOnly }

// Compacted is [Spec].Compacted.
func (p *Partition) Compacted() bool { return p.compacted }

// tries counts the failures since the last success, separately for each cause. A new cause, as at the end of an outage,
// is thus retried soon, and two alternating causes can't keep each other's pauses short.
type tries map[string]int

// failed counts a failure and returns the number of earlier ones with that cause.
func (t tries) failed(cause string) int {
	n := t[cause]
	t[cause]++
	return n
}

// mayFail reports whether an error can make the partition FAILED now. mu is held.
func (p *Partition) mayFail() bool {
	switch p.state.(type) {
	case *closed, *failed, *stopped, *idle:
		return false
	}
	return true
}

// fail makes the partition fail if it may. mu is held.
func (p *Partition) fail(err error) {
	if p.mayFail() {
		p.pipe.Fail(err)
	}
}

// run is the partition's own goroutine. It ends when nothing is left to do, and the next wake-up starts another.
func (p *Partition) run(ctx context.Context) {
	if !p.begun {
		p.begun = true
		p.begin()
	}
	for failed := (tries{}); ctx.Err() == nil; {
		job := p.nextJob()
		if job == nil {
			return
		}
		err := job(priority.With(ctx, p.pipe.Priority()))
		switch {
		case err == nil:
			clear(failed)
		case canceled(ctx):
			return
		case errors.Is(err, ledger.ErrFenced):
			p.slog.Info("the ledger has refused a write for the partition, so its owner starts it again", "err", err)
			p.mu.Lock()
			p.state = &closed{}
			p.pipe.Halt()
			p.live.Retract()
			p.mu.Unlock()
			p.eng.Fenced(p.topic, p.partition)
			return
		default:
			p.pipe.Note(err)
			var f *fault.Error
			if errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.ClusterAuthorizationFailed) {
				err = fault.New(fault.Auth,
					"the user of Lockstep lacks a right (source: READ and DESCRIBE on the topic; destination: READ, WRITE and DESCRIBE): %w", err)
			}
			if errors.As(err, &f) {
				p.mu.Lock()
				// If a failure waits already, a failing command keeps coming first, and needs the pause below.
				failing := p.mayFail() && p.pipe.Needs().Err == nil
				if failing {
					p.pipe.Fail(f)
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
	backoff.SleepOrWake(ctx, d, p.wake.Woken)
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
		p.pipe.SetRecord(nil, p.live)
		p.pipe.SetError(err.Error(), true)
		p.slog.Error("the ledger's entry can't be used", "err", err)
		return false
	}
	p.setRecord(snap.Record)
	p.enter("take-over")
	return true
}

// Poke lets the partition look at the ledger again.
func (p *Partition) Poke() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.rec != nil && p.needsWaking() {
		p.wake.Wake()
	}
	// A switch prepares a stop for every partition, and all that follow changes would still be looking at them behind its fence.
	if _, quiet := p.member.Quiet(); !quiet || p.isPending() || !p.awaitsSwitch() {
		p.notePending()
	}
}

// needsWaking reports whether the ledger or the passing of time has given the partition's goroutine work. mu is held.
func (p *Partition) needsWaking() bool {
	switch c, completed := p.state.(*complete); {
	case completed && c.next() != nil:
		return true // A switch has halted the partition to fail it over, but another command has replaced that failover. It must resume.
	case p.command() != nil:
		return true // There is a command to obey.
	case p.superseded():
		return true // Another instance has written the partition's record, so this owner must quit (M20).
	case p.holdDue():
		return true // The compacted log is being copied again, and the configs that keep the log cleaner off meanwhile must be renewed.
	case p.pipe.Needs().Chore != nil:
		return true // The pipeline has I/O for the goroutine to do, such as writing the spool.
	}
	return false
}

// checkpoint returns the current checkpoint, which tells the partition's next owner where the log ends. ok is false if it has not changed
// since the last call, or if none may be written now. final says that the partition has ended here, and clean that no write was in flight
// then.
func (p *Partition) checkpoint(final, clean bool) (cp ledger.Checkpoint, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.look()
	p.seekRoom(s)
	return p.checkpointOf(s, final, clean)
}

// position returns the checkpoint for one moment of the pipeline, without its times. mu is held.
func (p *Partition) position(s pipeline.Snapshot, final, clean bool) (cp ledger.Checkpoint, ok bool) {
	if p.rec == nil || p.rec.Work().Open() == nil || p.live == nil {
		return cp, false
	}
	// The pipeline's tail is the last write that the broker has confirmed. The log is known to end there while batches flow, and after an
	// orderly halt: for a pause, for a switch that has all it needs (complete), or at the end.
	paused := is[idle](p.state) && p.everRan && p.rec.State == epoch.StatePaused
	resting := paused || is[complete](p.state)
	closedCleanly := final && is[closed](p.state) && clean
	switch {
	case !s.Flowing && !resting && !closedCleanly:
		return cp, false // The pipeline has halted, and the log may not end at its tail.
	case s.Suspect != nil:
		// Another writer's batches in this compacted log have not been inspected. A new owner would read on from the checkpoint and miss
		// them, although the log cleaner could keep them in place of mirrored records (H1).
		return cp, false
	case p.awaits > s.Tail.Position && !p.shadowing():
		// Up to p.awaits, the log has hidden copies of records that the mirror has yet to write again. A new owner would take a checkpoint
		// as proof that this is done (H1). A rebuild (shadowing) is exempt, because a new owner inspects all of it.
		return cp, false
	}
	cp = ledger.Checkpoint{
		Topic: p.topic, Partition: p.partition, Lineage: p.rec.Lineage, Gen: s.Tail.Gen, Under: s.Tail.Under,
		V: s.Tail.VEnd, ChainEnd: s.Tail.ChainEnd, P: s.Tail.P,
		Position: s.Tail.Position, LastEpoch: s.Tail.Epoch,
		EndShown: p.live.Tail().EverShown, SourceEnd: s.SourceEnd, Open: s.Tail.OpenAt,
		Released: final && clean, StateEpoch: p.rec.StateEpoch,
	}
	if p.shadowing() {
		cp.EndShown = max(cp.EndShown, p.rec.Shadow.Target)
	}
	if s.MayShow < 0 {
		cp.SourceEnd = -1 // readers may have seen more than the end that the source reported
	}
	return cp, true
}

// checkpointOf is checkpoint for one moment of the pipeline. mu is held.
func (p *Partition) checkpointOf(s pipeline.Snapshot, final, clean bool) (cp ledger.Checkpoint, ok bool) {
	cp, ok = p.position(s, final, clean)
	if !ok {
		return cp, false
	}
	if p.compacted && !final {
		defer func() { p.touchIn(time.Until(p.saved.CaughtUp.Add(p.keepTombs / 24))) }()
	}
	// Vouched is when the copy last had all of the source's records. On a compacted topic that time is stored even if nothing else is new,
	// because a mirror that was away for long may have missed tombstones (M26).
	switch {
	case !p.compacted:
	case s.Vouched.IsZero():
		cp.CaughtUp = p.saved.CaughtUp // This owner doesn't know yet when the copy was caught up.
	case s.Vouched.Sub(p.saved.CaughtUp) < p.keepTombs/24 && !p.saved.CaughtUp.IsZero():
		// Compared with the tombstones' retention, the time has moved too little to be worth a write by itself.
		cp.CaughtUp = p.saved.CaughtUp
	default:
		cp.CaughtUp = s.Vouched
	}
	if cp == p.saved {
		return cp, false
	}
	if p.compacted {
		cp.CaughtUp = s.Vouched
	}
	p.saved = cp
	cp.CaughtUp = s.Vouched
	if s.Vouched.IsZero() { // it tells an owner that never reaches the source when that was last heard
		cp.CaughtUp = p.caughtUpEarlier(cp)
	}
	cp.At = time.Now()
	return cp, true
}

// caughtUpEarlier returns the time of the stored checkpoint if cp merely continues that, and otherwise zero. So an owner that
// has not reached the source yet doesn't erase what the one before has measured. mu is held.
func (p *Partition) caughtUpEarlier(cp ledger.Checkpoint) time.Time {
	old := p.usable(p.rec)
	switch {
	case old == nil:
		return time.Time{} // The ledger has no checkpoint of this log.
	case old.StateEpoch < p.rec.CutAt || old.Position > cp.Position:
		return time.Time{} // The log has been cut or has fallen back since, so it may lack what it had at that time.
	case p.rec.Shadow != nil:
		return time.Time{} // The compacted log is being copied again.
	}
	return old.CaughtUp
}

// quiesce stops fetching and writing, and waits for the write in flight. It reports whether the outcome of every write
// is known.
func (p *Partition) quiesce(ctx context.Context) bool {
	p.mu.Lock()
	// The outcome of all earlier writes is known if the partition was copying until now. It is also known if this instance has halted it in
	// order, for a pause or for a switch that has all it needs (complete).
	flowed := p.pipe.Halt()
	paused := is[idle](p.state) && p.everRan
	sure := flowed || paused || is[complete](p.state)
	p.state = &closed{}
	p.mu.Unlock()
	return sure && p.pipe.Drain(ctx)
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
	if p.reminder != nil {
		p.reminder.Stop()
	}
	p.pipe.Close()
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
	now := p.look()
	s := Status{
		State: epoch.StateUnknown, Failed: is[failed](p.state), Error: now.Error,
		Position: now.Tail.Position, VirtualEnd: now.Tail.VEnd,
		SourceStart: now.SourceStart, SourceEnd: now.SourceEnd,
		SourceEpoch: p.src.Epoch, DestEpoch: p.dst.Epoch,
		LastFetch: now.LastFetch, LastAppend: now.LastAppend,
	}
	s.Waiting = p.waiting
	if p.rec != nil {
		s.State = p.rec.State
		s.Left = p.rec.Left
	}
	if s.Failed {
		s.State = epoch.StateFailed
	}
	return s
}

// Appended returns how many bytes and offsets this partition has appended.
func (p *Partition) Appended() (bytes, offsets int64) {
	s := p.pipe.Snapshot()
	return s.Bytes, s.Records
}

// canceled reports whether the work is being shut down, so that its error means
// nothing.
func canceled(ctx context.Context) bool { return ctx.Err() != nil }
