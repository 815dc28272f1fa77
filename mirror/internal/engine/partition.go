package engine

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// Partition is the object that mirrors one Kafka partition on this instance. It holds the pipeline that copies the batches. It also holds a
// state machine (state.go), which the partition's goroutine runs to recover, pause, fail over and fail back.
type Partition struct {
	eng                *Engine
	topic              string
	partition          int32
	compacted          bool
	tombstoneRetention time.Duration // the source's delete.retention.ms
	// unselected says that the mirror doesn't select the topic. The partition can fail over, but is not mirrored.
	unselected bool
	pipe       *pipeline.Pipeline
	dest       *destlog.Reader
	producers  producers.Table // the newest batches of each producer on the source
	slog       *slog.Logger
	met        *topicMetrics
	incidents  incidents
	task       *jobs.Task // runs the partition's goroutine
	activity   *active.Entry[*Partition]
	filling    fillState // changed only by the partition's goroutine
	started    bool      // loadState was called; used only by the partition's goroutine

	mu sync.Mutex // guards all that follows
	// state is the current state of the state machine. It can remain [running] after the pipeline has halted, until the next call of
	// syncState.
	state state
	waitState
	// rec is the partition's state as stored in the ledger. It is nil until the partition's goroutine has loaded it, and stays nil if the
	// ledger entry is unusable. Other goroutines can reach the partition as soon as it is added, so every exported method must work while
	// rec is nil. setLedgerState gives the pipeline the same value.
	rec *ledger.PartitionState
	// shared is the in-memory state that the mirror shares with this instance's proxy, such as the current end of the log.
	shared      *ledger.LocalState
	unconfirmed []*ledger.PartitionState // unconfirmed holds the ledger writes since rec that returned an error, but may have been stored.
	// transitionFrom is the state, such as MIRRORING, that the partition is leaving. It is empty unless a change of state is under way. rec
	// may already have the next state, if a ledger write returned an error but was stored.
	transitionFrom ledger.State
	saved          ledger.Checkpoint // the checkpoint that was last returned for writing
	// takeover is for zero_loss. It records that this instance has told the fronts that it now mirrors the partition.
	takeover  journalTakeover
	reminder  *time.Timer // the timer of markChangedAfter
	lastAudit auditSnapshot

	src, dst    conns.Leader // the leaders on both clusters; the pipeline has the same values
	goneSince   time.Time    // when the topic first went missing from the source's metadata
	overtakenAt time.Time    // when the source's log start moved beyond the next offset to copy
	probe       sourceProbe  // what a failover or a lag check has found out about the source

	addedAt   time.Time // when the partition was added to this engine
	alignedAt time.Time // when this process last aligned the log; zero if it never has
	// sharedBelow is the offset below which both clusters had the same log at that alignment. Mirroring may resume at a lower offset, for
	// example in front of an aborted transaction.
	sharedBelow int64
	// tailKnown says that this instance has found the end of the log, and that the pipeline has tracked the end since.
	tailKnown bool
	lastTS    int64 // the largest timestamp of the last visible batch in ms, or -1
	// externalFailures counts consecutive failures whose cause is not the data, such as an unreachable broker ([fault.Error.IsExternal]).
	externalFailures int
	bytesAtFailure   int64 // the bytes that the pipeline had appended at the last failure
	closed           bool  // shutdown was called
	compactionState        // only for compacted topics
}

func newPartition(e *Engine, s Spec) *Partition {
	p := &Partition{
		eng: e, topic: s.Topic, partition: s.Partition, compacted: s.Compacted, tombstoneRetention: s.KeepsTombs, unselected: s.Idle,
		dest:    e.Reader(s.Topic, s.Partition, s.Compacted),
		met:     e.countersOf(s.Topic),
		addedAt: time.Now(),
		state:   &idle{}, src: conns.NoLeader(), dst: conns.NoLeader(), lastTS: -1, saved: ledger.Checkpoint{Position: -1},
	}
	p.slog = slog.New(partitionLogHandler{p})
	if p.tombstoneRetention <= 0 {
		p.tombstoneRetention = 24 * time.Hour // Kafka's default
	}
	p.activity = e.active.NewEntry(p)
	p.task = e.runner.Add(p.run, func(busy bool) { p.activity.SetReason(working, busy) })
	p.pipe = pipeline.New(e.workers, pipeline.Options{
		Topic: s.Topic, Partition: s.Partition, Compacted: s.Compacted, DeleteRetention: p.tombstoneRetention,
		Logger: p.slog, Counters: &p.met.Counters, Producers: &p.producers, Wake: p.task.Wake,
		OnChange: func(awake bool) { p.activity.SetReason(copying, awake) },
	})
	p.activity.Insert()
	e.Metrics.add(p)
	return p
}

// Key returns the partition's topic and number.
func (p *Partition) Key() partkey.Key { return partkey.Of(p.topic, p.partition) }

// Idle reports whether the mirror's configuration excludes the partition's topic, so that the partition copies nothing.
func (p *Partition) Idle() bool { return p.unselected }

// Compacted reports whether the destination topic's cleanup.policy contains compact.
func (p *Partition) Compacted() bool { return p.compacted }

// failureCounts counts a partition's failures since the last success, to compute the backoff. Each cause has its own count. So when the
// error changes, the next retry comes soon, and two alternating errors can't reset each other's backoff.
type failureCounts map[string]int

// add counts a failure, and returns the number of earlier failures with the same cause.
func (t failureCounts) add(cause string) int {
	n := t[cause]
	t[cause]++
	return n
}

// mayFail reports whether an error can make the partition FAILED now. The caller holds mu.
func (p *Partition) mayFail() bool {
	switch p.state.(type) {
	case *closed, *failed, *stopped, *idle:
		return false
	}
	return true
}

// fail makes the partition FAILED with err, unless mayFail returns false. The caller holds mu.
func (p *Partition) fail(err error) {
	if p.mayFail() {
		p.pipe.Fail(err)
	}
}

const (
	// warnAfter is how long a partition's job may fail without a warning. An election, a new topic or a deleted one takes less.
	warnAfter = 15 * time.Second
	warnEvery = time.Minute
)

// run is the body of the partition's goroutine. It returns when no work is left, and the next wake-up starts a new goroutine.
func (p *Partition) run(ctx context.Context) {
	if !p.started {
		p.started = true
		p.loadState()
	}
	var warnAt time.Time // when the errors since the last success will be worth a warning
	for failed := (failureCounts{}); ctx.Err() == nil; {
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
			p.shared.Retract()
			p.mu.Unlock()
			p.eng.OnFenced(p.topic, p.partition)
			return
		default:
			p.pipe.ReportError(err)
			var f *fault.Error
			if errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.ClusterAuthorizationFailed) {
				err = fault.New(fault.Auth,
					"the user of Lockstep lacks a right (source: READ and DESCRIBE on the topic; destination: READ, WRITE and DESCRIBE): %w", err)
			}
			if errors.As(err, &f) {
				p.mu.Lock()
				// Give the error to the pipeline, so that the next round enters FAILED without a pause. If the pipeline has an error
				// already, pause instead. An operator's command runs before FAILED is entered, so a command that keeps failing would
				// otherwise be retried without any backoff.
				failing := p.mayFail() && p.pipe.Needs().Err == nil
				if failing {
					p.pipe.Fail(f)
				}
				p.mu.Unlock()
				if failing {
					continue
				}
				// The error is retried below. In particular, STOPPED never becomes FAILED.
			}
			if len(failed) == 0 {
				warnAt = time.Now().Add(warnAfter)
			}
			try := failed.add(fault.Code(err))
			d := fault.Pause(try, fault.PauseMin, fault.PauseMax)
			level := slog.LevelDebug
			if time.Now().After(warnAt) && !deletenote.IsHidden(p.eng.store, p.topic) {
				level = slog.LevelWarn
				warnAt = time.Now().Add(warnEvery)
			}
			p.slog.Log(ctx, level, "will try again", "err", err, "cause", fault.Code(err), "in", d)
			p.eng.RefreshSource()
			p.eng.RefreshDest()
			p.sleep(ctx, d)
		}
	}
}

// sleep waits for d or until ctx ends. A wake-up, such as for a new leader, ends the wait early.
func (p *Partition) sleep(ctx context.Context, d time.Duration) {
	backoff.SleepOrWake(ctx, d, p.task.Woken)
}

// loadState reads the partition's state from the ledger, and enters that state. It returns false if the ledger has no usable entry for the
// partition.
func (p *Partition) loadState() bool {
	snap := p.eng.Store.Partition(p.topic, p.partition)
	if snap == nil {
		p.slog.Error("the ledger has no record of the partition")
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.shared = snap.Live
	err := snap.Err
	if err == nil && snap.Record.Log.Open() == nil && stateImpliesLog(snap.Record) {
		err = fmt.Errorf("the ledger's entry %s says %s, and has no log", snap.Record.Key(), snap.Record.State)
	}
	if err != nil {
		// Show the partition as FAILED, but leave the unusable ledger entry untouched. If somebody repairs the entry, it is read the next
		// time that an instance starts to run the partition.
		p.state = &failed{Partition: p}
		p.pipe.SetLedgerEntry(nil, p.shared)
		p.pipe.SetError(err.Error(), true)
		p.slog.Error("the ledger's entry can't be used", "err", err)
		return false
	}
	p.setLedgerState(snap.Record)
	p.enter("take-over")
	return true
}

// CheckLedger wakes the partition if its entries in the ledger, such as a new command, give it work.
func (p *Partition) CheckLedger() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.rec != nil && p.needsWaking() {
		p.task.Wake()
	}
	// Mark the partition for the periodic tasks, which visit only marked partitions. Skip that if the partition has no work, and has only
	// got the failover command that a switch stores in advance. Every partition gets that command, so the tasks would otherwise still be
	// busy while the switch makes clients wait.
	if _, inactive := p.activity.Idle(); !inactive || p.isPending() || !p.hasPreparedFailover() {
		p.updatePending()
	}
}

// needsWaking reports whether a change in the ledger, or the passing of time, has given the partition's goroutine work. The caller holds
// mu.
func (p *Partition) needsWaking() bool {
	switch c, isCaughtUp := p.state.(*caughtUp); {
	case isCaughtUp && c.next() != nil:
		// A switch has halted the partition to fail it over, but another command has replaced that failover. The partition must resume
		// mirroring.
		return true
	case p.readyCommand() != nil:
		return true // There is a command to apply.
	case p.superseded():
		// Another instance has written the partition's state to the ledger, so this instance must give the partition up (M20).
		return true
	case p.resuspendDue():
		return true // It is time to renew the configs that suspend the log cleaner, in case somebody has reverted them.
	case p.logStartDue(p.pipe.Needs()):
		return true // The copy may have kept records that the source has lost, and the ledger no longer says so.
	case p.pipe.Needs().Chore != nil:
		return true // The pipeline has I/O for the goroutine to do, such as writing the spool.
	}
	return false
}

// checkpoint returns the current checkpoint: a ledger entry that says where the log ends, for the next instance that mirrors the partition.
// ok is false if the checkpoint has not changed since the last call, or if no checkpoint may be written now. final says that this instance
// is giving the partition up. clean says that no write was in flight at that moment.
func (p *Partition) checkpoint(final, clean bool) (cp ledger.Checkpoint, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.syncState()
	p.checkRoom(s)
	return p.checkpointOf(s, final, clean)
}

// buildCheckpoint returns the checkpoint for the pipeline snapshot s, without its timestamps. ok is false if no checkpoint may be written
// now. The caller holds mu.
func (p *Partition) buildCheckpoint(s pipeline.Snapshot, final, clean bool) (cp ledger.Checkpoint, ok bool) {
	if p.rec == nil || p.rec.Work().Open() == nil || p.shared == nil {
		return cp, false
	}
	// A checkpoint stores the end of the last write that the broker has acknowledged (Tail). That value is reliable while the pipeline
	// runs, because the pipeline checks every Produce response. It is also reliable after an orderly halt: for a pause, for a switch
	// (caughtUp), or when the partition is removed.
	paused := is[idle](p.state) && p.tailKnown && p.rec.State == epoch.StatePaused
	resting := paused || is[caughtUp](p.state)
	closedCleanly := final && is[closed](p.state) && clean
	switch {
	case !s.Running && !resting && !closedCleanly:
		return cp, false // The pipeline has halted, and the log may not end at its tail.
	case s.Uninspected != nil:
		// Somebody else has written to this compacted log. The log cleaner could keep these batches in place of mirrored records with the
		// same keys (H1), and that has not been checked yet. After a checkpoint, the next instance would search only from there on, and
		// miss the batches.
		return cp, false
	case p.uncopiedEnd > s.Tail.Position && !p.rebuilding():
		// The compacted log has hidden batches, which are harmless only once mirroring has reached p.uncopiedEnd (H1). The next instance
		// searches for hidden batches only after the checkpoint, so it would miss them. While the log is being copied again, a checkpoint
		// is safe, because that instance then searches the whole new copy.
		return cp, false
	}
	cp = ledger.Checkpoint{
		Topic: p.topic, Partition: p.partition, Lineage: p.rec.Lineage, Gen: s.Tail.Gen, Under: s.Tail.Under,
		V: s.Tail.VEnd, ChainEnd: s.Tail.ChainEnd, P: s.Tail.P,
		Position: s.Tail.Position, LastEpoch: s.Tail.Epoch,
		EndShown: p.shared.Tail().EverShown, SourceEnd: s.SourceEnd, Open: s.Tail.OpenAt,
		Released: final && clean, StateEpoch: p.rec.StateEpoch,
	}
	if p.rebuilding() {
		cp.EndShown = max(cp.EndShown, p.rec.Shadow.Target)
	}
	if s.MaxVisible < 0 {
		// The source has not responded yet, so there is no known limit to what consumers have read there. Store the source's end as
		// unknown.
		cp.SourceEnd = -1
	}
	return cp, true
}

// checkpointOf returns the ledger entry that says how far the partition is copied, according to the pipeline snapshot s.
// [Partition.checkpoint] explains the other parameters and ok. The caller holds mu.
func (p *Partition) checkpointOf(s pipeline.Snapshot, final, clean bool) (cp ledger.Checkpoint, ok bool) {
	cp, ok = p.buildCheckpoint(s, final, clean)
	if !ok {
		return cp, false
	}
	if p.compacted && !final {
		defer func() { p.markChangedAfter(time.Until(p.saved.CaughtUp.Add(p.tombstoneRetention / 24))) }()
	}
	// CaughtUp is when the copy last had all of the source's records. On a compacted topic, that time is stored even if nothing else has
	// changed, because a copy that was behind for long may have missed tombstones (M26).
	switch {
	case !p.compacted:
	case s.DurableAsOf.IsZero():
		cp.CaughtUp = p.saved.CaughtUp // This instance doesn't know yet when the copy was caught up.
	case s.DurableAsOf.Sub(p.saved.CaughtUp) < p.tombstoneRetention/24 && !p.saved.CaughtUp.IsZero():
		// Keep the stored CaughtUp. It has advanced by only a small fraction of delete.retention.ms, which is not worth a ledger write.
		cp.CaughtUp = p.saved.CaughtUp
	default:
		cp.CaughtUp = s.DurableAsOf
	}
	if cp == p.saved {
		return cp, false
	}
	if p.compacted {
		cp.CaughtUp = s.DurableAsOf
	}
	p.saved = cp
	cp.CaughtUp = s.DurableAsOf
	if s.DurableAsOf.IsZero() {
		// Keep the stored time, so that an instance that never reaches the source still knows when the copy was last caught up.
		cp.CaughtUp = p.storedCaughtUp(cp)
	}
	cp.At = time.Now()
	return cp, true
}

// storedCaughtUp returns the time at which the copy was last caught up, as stored in the ledger. cp is the checkpoint that is about to
// overwrite that time. An instance that has not reached the source yet has no time of its own, and puts the result into cp. If the log has
// lost records or is being copied again, the stored time is invalid, and the result is zero. The caller holds mu.
func (p *Partition) storedCaughtUp(cp ledger.Checkpoint) time.Time {
	old := p.usableCheckpoint(p.rec)
	switch {
	case old == nil:
		return time.Time{} // The ledger has no checkpoint of this log.
	case old.StateEpoch < p.rec.CutAt || old.Position > cp.Position:
		// The log has been truncated or has lost records since that checkpoint, so it may no longer have all records from that time.
		return time.Time{}
	case p.rec.Shadow != nil:
		return time.Time{} // The compacted log is being copied again.
	}
	return old.CaughtUp
}

// quiesce stops fetching and writing, and waits for the write in flight. It reports whether the outcome of every write
// is known.
func (p *Partition) quiesce(ctx context.Context) bool {
	p.mu.Lock()
	// The outcome of all earlier writes is known if the partition was copying until now. It is also known if this instance has halted the
	// partition in an orderly way, for a pause or for a switch (caughtUp).
	wasCopying := p.pipe.Halt()
	paused := is[idle](p.state) && p.tailKnown
	sure := wasCopying || paused || is[caughtUp](p.state)
	p.state = &closed{}
	p.mu.Unlock()
	return sure && p.pipe.Drain(ctx)
}

// shutdown releases the partition's resources. The partition must not be used afterwards.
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

// Status is a snapshot of one mirrored partition's state, offsets and last error, as `lockstep describe` shows them to an operator.
type Status struct {
	State       ledger.State
	Failed      bool
	Error       string // the most recent error; empty after a success
	Position    int64  // first source offset not yet mirrored
	VirtualEnd  int64
	SourceStart int64 // the source's log start offset, or -1 if unknown
	SourceEnd   int64 // the source's last stable offset, or -1 if unknown
	SourceEpoch int32
	DestEpoch   int32
	LastFetch   time.Time
	LastAppend  time.Time
	// Waiting lists the instances or conditions that LOG_ALIGNMENT, ULE_RECOVERY or STOPPING waits for.
	Waiting []string
	Left    *ledger.Left // the report of the latest failover, which says where the copy ended
}

// Status returns the partition's current status, for `lockstep describe`.
func (p *Partition) Status() Status {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.syncState()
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

// Appended returns how much this instance has copied to the destination since it began to run the partition, in bytes and in source
// offsets.
func (p *Partition) Appended() (bytes, offsets int64) {
	s := p.pipe.Snapshot()
	return s.Bytes, s.Records
}

// canceled reports whether ctx has ended. The work is then being shut down, and its errors can be ignored.
func canceled(ctx context.Context) bool { return ctx.Err() != nil }
