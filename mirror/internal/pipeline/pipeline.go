package pipeline

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/status/exposure"
	"github.com/lockstep-kafka/lockstep/mirror/internal/txnbuffer"
)

// Options are the settings and callbacks with which the [Pipeline] of one mirrored partition is created.
type Options struct {
	Topic           string
	Partition       int32
	Compacted       bool          // the destination's topic is compacted
	DeleteRetention time.Duration // the source's delete.retention.ms
	Logger          *slog.Logger
	Counters        *Counters
	Producers       *producers.Table // observes the header of every batch of the source
	// Wake tells the partition's goroutine to read the pipeline's [Needs]. Wake must not block, and is called under the pipeline's lock.
	Wake func()
	// OnChange is called when the pipeline's state changes other than by fetching or writing, as when it starts, halts or gets a new
	// leader. awake is true if the pipeline is now running and not idle. OnChange must not block, is called under the pipeline's lock, and
	// may be nil.
	OnChange func(awake bool)
}

// Counters are the Prometheus counters for the mirroring of one partition, such as the bytes and records copied. Several partitions may
// share the same counters.
type Counters struct {
	Bytes, Batches, Records, Slow, Merged, Foreign, LateCopies prometheus.Counter
}

// Pipeline holds one mirrored partition's batches on their way from the source to the destination, and tracks the fetch position and the
// acknowledged end of the copy. It has no goroutine of its own: the mirror's [Workers] fetch and write for it. Any goroutine may call its
// methods.
type Pipeline struct {
	ws        *Workers
	topic     string
	partition int32
	compacted bool
	slog      *slog.Logger
	met       *Counters
	producers *producers.Table
	wakeOwner func()

	mu sync.Mutex // guards all following fields
	// running is set only by Start. While it is false, the queue is empty and todo holds at most an error.
	running    bool
	haltReason HaltReason   // why the pipeline has halted itself since the last Start
	todo       pendingNeeds // work for the partition's goroutine

	// rec is the partition's ledger entry. It is never modified, and only the partition's goroutine replaces it. It is not nil while the
	// pipeline runs.
	rec *ledger.PartitionState
	// log is the part of rec that describes the log to which the pipeline writes. While a compacted partition is written a second time, it
	// describes the second copy.
	log  *epoch.Log
	live *ledger.LocalState // publishes the end of the log to this instance's proxy

	lastErr  string // shown in the status; a Fetch response clears it
	pinned   bool   // if set, ReportError doesn't replace lastErr
	stats    Stats
	exposure exposure.Meter // what a failover would lose

	activityState                 // idle.go
	fetchProgress                 // fetch_response.go
	rateLimitState                // fetcher_rate_limit.go
	queueState                    // queue.go
	writeProgress                 // produce_response.go
	compactionState               // compacted.go
	txns            txnState      // txn_buffer.go
	protection      zeroLossState // zeroloss.go
	prio            priorityState // zeroloss_priority.go
}

// New returns a halted pipeline for one partition. The workers ws fetch and write for the pipeline until [Pipeline.Close] is called.
func New(ws *Workers, o Options) *Pipeline {
	p := &Pipeline{
		ws: ws, topic: o.Topic, partition: o.Partition, compacted: o.Compacted,
		slog: o.Logger, met: o.Counters, producers: o.Producers, wakeOwner: o.Wake,
		fetchProgress:   fetchProgress{src: conns.NoLeader(), checkedEpoch: -1, stall: stableOffsetStall{offset: -1}},
		writeProgress:   writeProgress{dst: conns.NoLeader(), firstUnsure: -1, maxVisible: -1},
		compactionState: compactionState{deleteRetention: o.DeleteRetention},
		stats:           Stats{SourceStart: -1, SourceEnd: -1, SourceHigh: -1, Verified: -1, CaughtUp: time.Now()},
	}
	p.onChange = o.OnChange
	if p.onChange == nil {
		p.onChange = func(bool) {}
	}
	ws.add(p)
	return p
}

// wake tells the partition's goroutine to read the [Needs]. mu is held.
func (p *Pipeline) wake() {
	p.wakeOwner()
	p.activate()
}

// SetLedgerEntry gives the pipeline the partition's newest ledger entry. The pipeline publishes the end of the log to live, where this
// instance's proxy reads it.
func (p *Pipeline) SetLedgerEntry(rec *ledger.PartitionState, live *ledger.LocalState) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.activate()
	p.rec = rec
	p.live = live
	if rec != nil {
		p.log = rec.Work()
	}
	p.prioritize()
}

// SetLeaders gives the pipeline the partition's leaders from newer metadata. A new leader on the destination halts the pipeline, because
// that leader may lack the end of the log.
func (p *Pipeline) SetLeaders(src, dst conns.Leader) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.activate()
	if src.Broker != p.src.Broker || dst.Broker != p.dst.Broker {
		p.ws.routeSoon()
	}
	if src.Broker != p.src.Broker || src.Epoch != p.src.Epoch {
		p.token++ // a response from the old leader is ignored
		p.fetchNotBefore = time.Time{}
		p.fetchFailures = 0
	}
	was := p.dst
	p.src = src
	p.dst = dst
	switch {
	case !p.running || dst == was:
	case dst.Broker < 0: // the queue must not hold memory while there is no leader
		p.haltForRecovery(HaltReason{Why: "no_leader"})
	case was.Known && dst.Known && dst.ID != was.ID:
		// The destination's topic has a different id now, so it may have a different log.
		p.haltForRecovery(HaltReason{Why: "leader_epoch"})
	case dst.Epoch != p.log.Open().PEpoch:
		// The destination has had an election, and may have lost records. To prevent gaps, Lockstep hides batches that are written under
		// another leader epoch than the ledger has. So the ledger must be updated before the next write (F4a, F4b).
		p.haltForRecovery(HaltReason{Why: "leader_epoch"})
	}
}

// StartPoint says where the mirroring of a partition resumes: the end of the destination's log as it was just read, and the leader from
// which it was read. It is the argument of [Pipeline.Start].
type StartPoint struct {
	Tail   destlog.Tail
	Leader conns.Leader // the destination's leader at the time when Tail was read
	// Fresh says that no earlier write with an unknown outcome can become visible any more, because the ledger entry was just changed to
	// hide such writes.
	Fresh bool
	// CaughtUp is when this or a former owner of the partition had last caught up with the source, or zero.
	CaughtUp time.Time
}

// Start makes a halted pipeline run. No write may be in flight. Each new batch gets the ledger entry's newest generation number in its
// header, because clients see new batches only if they have that number. If the destination's leader has changed since the end of the log
// was read, the pipeline halts again at once, with a [HaltReason].
func (p *Pipeline) Start(from StartPoint) {
	defer p.wakeWorkers()
	p.mu.Lock()
	defer p.mu.Unlock()
	o := p.log.Open()
	t := from.Tail
	t.Under = o.Gen
	p.gen = o.Gen
	p.tail = t
	p.expected = max(t.P, o.PStart)
	p.caughtUpBeforeStart = from.CaughtUp
	p.recent.dropFrom(t.P)
	p.txns.written = txnbuffer.Start{}
	p.txns.safe = txnbuffer.Start{}
	if p.reachedEndAt.IsZero() && !from.CaughtUp.IsZero() {
		// The rate limit serves caught-up partitions first. A partition that was caught up on another instance still counts as caught up
		// here.
		p.reachedEndAt = time.Now()
	}
	if from.Fresh {
		p.firstUnsure = -1
		p.unsureInvalid = false
	}
	p.lastErr = ""
	p.haltReason = HaltReason{}
	p.drain = false
	p.produceFailures = 0
	p.writeNotBefore = time.Time{}
	p.walk.Open = chunks.OpenTxns{}
	p.dropQueue()
	if t.OpenAt {
		p.forgetOpen()
	}
	p.prioritize()
	if p.dst.Epoch != from.Leader.Epoch || p.dst.Broker != from.Leader.Broker {
		p.haltReason = HaltReason{Why: "leader_epoch"}
		return
	}
	p.running = true
	p.activate()
	p.publish()
}

// Halt stops fetching and writing, and drops the queued batches. It withdraws the work that the pipeline has requested from the partition's
// goroutine, but a pending error is still reported. A write in flight continues, and the goroutine is woken when the write has ended. Halt
// reports whether the pipeline was running.
func (p *Pipeline) Halt() (wasRunning bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	wasRunning = p.running
	p.pinned = false
	p.halt()
	p.publishStatus()
	return wasRunning
}

// halt marks the pipeline as halted, and drops the queued batches. It withdraws the work that was requested from the partition's goroutine,
// but keeps a pending error. mu is held.
func (p *Pipeline) halt() {
	p.running = false
	p.todo = pendingNeeds{err: p.todo.err}
	p.activate()
	p.dropQueue()
}

// Abandon halts the pipeline and gives up the write in flight, whose outcome then counts as unknown.
func (p *Pipeline) Abandon() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.abandon()
}

func (p *Pipeline) abandon() {
	busy := p.inflight != nil
	p.inflight = nil
	p.halt()
	if busy {
		p.markUnsure(p.inflightBase)
		p.notifyWriteEnded()
	}
}

// haltForRecovery halts the pipeline with a reason, until the partition's goroutine has read the end of the log again. The halt takes
// effect together with the reason, under one lock. So once the log's end is in doubt, no batch is sent, and that end is not stored in the
// ledger. mu is held.
func (p *Pipeline) haltForRecovery(d HaltReason) {
	if p.running {
		p.abandon()
		p.haltReason = d
	}
	p.wake()
}

// Drain waits until a halted pipeline has no write in flight. It reports whether the outcome of every write is known.
// Only one goroutine may call it at a time.
func (p *Pipeline) Drain(ctx context.Context) bool {
	idle := make(chan struct{})
	p.mu.Lock()
	busy := p.inflight != nil
	if busy {
		p.drained = idle
	}
	p.mu.Unlock()
	if busy {
		if !ctxsync.Wait(ctx, idle) {
			return false
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.firstUnsure < 0
}

// Close frees all that the pipeline holds, and withdraws the end of the log that it has published to the proxy. The pipeline must not be
// started again.
func (p *Pipeline) Close() {
	defer p.ws.remove(p)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.abandon()
	p.dropTxnBuffers()
	if p.live != nil {
		p.live.Retract()
	}
}

func (p *Pipeline) markUnsure(at int64) {
	if p.firstUnsure < 0 || at < p.firstUnsure {
		p.firstUnsure = at
	}
}

// markInvalidWrite remembers that a written batch must be hidden from clients. The parameter at is the broker's offset at which the batch
// has landed.
func (p *Pipeline) markInvalidWrite(at int64) {
	p.markUnsure(at)
	p.unsureInvalid = true
}

// leaders returns the partition's leaders on the source and on the destination.
func (p *Pipeline) leaders() (src, dst conns.Leader) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.src, p.dst
}

// wakeWorkers wakes the fetchers and the writer of a running pipeline. mu is not held.
func (p *Pipeline) wakeWorkers() {
	p.mu.Lock()
	p.activate()
	running := p.running
	src := p.src.Broker
	dst := p.dst.Broker
	p.mu.Unlock()
	if running {
		p.ws.wakeFetchers(src)
		p.ws.wakeWriter(p, dst)
	}
}

// publish tells this instance's proxy where the copy ends. Only batches that the destination has acknowledged count. mu is held.
func (p *Pipeline) publish() {
	p.ws.changes.Add(1)
	p.notifyProgress()
	t := p.live.Tail()
	if p.rebuilding() {
		if p.visibleTailKnown() {
			s := p.visibleTail
			s.EverShown = max(s.EverShown, t.EverShown)
			p.live.Publish(s)
		}
		return
	}
	v := max(p.tail.VEnd, min(p.log.Start, p.tail.Position))
	p.live.Publish(ledger.Tail{
		VEnd:      v,
		Position:  max(p.tail.Position, v),
		PEnd:      p.tail.P,
		PEpoch:    p.log.Open().PEpoch,
		EverShown: max(t.EverShown, v, p.tail.Position, p.maxVisible),
		Sure:      p.maxVisible >= 0,
		Gen:       p.log.Open().Gen,
		Newest:    p.log.Chain.Newest(),
	})
	if p.tail.Position >= p.stats.SourceEnd {
		p.stats.CaughtUp = time.Now()
	}
}

// notifyWriteEnded wakes the goroutines that wait until no write is in flight: a caller of Drain, or the partition's goroutine. mu is held.
func (p *Pipeline) notifyWriteEnded() {
	if p.inflight != nil {
		return
	}
	if p.drained != nil {
		close(p.drained)
		p.drained = nil
	}
	switch {
	case !p.running:
		p.wake() // The partition's goroutine waits for the last write of a halted pipeline to end.
	case p.todo.endCheck != nil || p.uninspected != nil || p.replaceDue():
		// The partition's goroutine has work during which the log must not grow. It checks whether the copy has diverged from the source
		// (endCheck), inspects another writer's batches (uninspected), or replaces a compacted log with its rebuilt copy (replaceDue).
		p.wake()
	}
}
