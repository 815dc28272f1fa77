package pipeline

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/status/exposure"
	"github.com/lockstep-kafka/lockstep/mirror/internal/window"
)

// Options describe one partition.
type Options struct {
	Topic     string
	Partition int32
	Compacted bool          // the destination's topic is compacted
	KeepTombs time.Duration // the source's delete.retention.ms
	Logger    *slog.Logger
	Counters  *Counters
	Producers *producers.Table // is shown every batch of the source
	// Wake tells the owner to ask for the [Needs]. It must not block, and is called under the pipeline's lock.
	Wake func()
	// Stirred hears of every change that fetchers and writers have not made, and whether they now look at the pipeline.
	// They don't while it is halted or quiet. It is called like Wake, and may be nil.
	Stirred func(awake bool)
}

// Counters are the metrics of one partition, which may share them with others.
type Counters struct {
	Bytes, Batches, Records, Slow, Merged, Foreign, LateCopies prometheus.Counter
}

// Pipeline holds what is under way for one partition. Any goroutine may call its methods.
type Pipeline struct {
	ws        *Workers
	topic     string
	partition int32
	compacted bool
	slog      *slog.Logger
	met       *Counters
	producers *producers.Table
	wakeOwner func()

	mu sync.Mutex // guards all that follows
	// flowing is set by Start alone. While it is false, the queue is empty and todo holds at most an error.
	flowing bool
	doubted Doubt // why it has halted by itself since the last Start
	todo    todo  // owner_tasks.go

	rec  *ledger.PartitionState // only the owner replaces it, and nobody changes it; not nil while flowing
	log  *epoch.Log             // the log in rec that is written to: the shadow, if there is one
	live *ledger.LocalState     // through which this instance's readers learn of the tail

	lastErr  string // for status; an answer of the source clears it
	pinned   bool   // Note leaves lastErr alone
	stats    Stats
	exposure exposure.Meter // what a failover would lose

	quieting              // quiet.go
	reading               // fetch_response.go
	ranking               // fetcher_rate_limit.go
	queuing               // queue.go
	writing               // produce_response.go
	compaction            // compacted.go
	txns       txnState   // window.go
	protection protection // zeroloss.go
	standing   standing   // zeroloss_priority.go
}

// New returns a halted pipeline, which ws drives until it is closed.
func New(ws *Workers, o Options) *Pipeline {
	p := &Pipeline{
		ws: ws, topic: o.Topic, partition: o.Partition, compacted: o.Compacted,
		slog: o.Logger, met: o.Counters, producers: o.Producers, wakeOwner: o.Wake,
		reading:    reading{src: conns.NoLeader(), asked: -1, held: heldBack{offset: -1}},
		writing:    writing{dst: conns.NoLeader(), unsure: -1, mayShow: -1},
		compaction: compaction{keepTombs: o.KeepTombs},
		stats:      Stats{SourceStart: -1, SourceEnd: -1, SourceHigh: -1, Verified: -1, CaughtUp: time.Now()},
	}
	p.stirred = o.Stirred
	if p.stirred == nil {
		p.stirred = func(bool) {}
	}
	ws.add(p)
	return p
}

// wake tells the owner to ask for the [Needs]. mu is held.
func (p *Pipeline) wake() {
	p.wakeOwner()
	p.rouse()
}

// SetRecord hands over the partition's newest record, and the place where its readers look for the tail.
func (p *Pipeline) SetRecord(rec *ledger.PartitionState, live *ledger.LocalState) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rouse()
	p.rec = rec
	p.live = live
	if rec != nil {
		p.log = rec.Work()
	}
	p.prioritize()
}

// SetLeaders hands over newer metadata. A new leader on the destination halts the pipeline, because that leader may
// lack the end of the log.
func (p *Pipeline) SetLeaders(src, dst conns.Leader) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.rouse()
	if src.Broker != p.src.Broker || dst.Broker != p.dst.Broker {
		p.ws.routeSoon()
	}
	if src.Broker != p.src.Broker || src.Epoch != p.src.Epoch {
		p.token++ // an answer of the old leader doesn't count
		p.sourceWait = time.Time{}
		p.sourceTry = 0
	}
	was := p.dst
	p.src = src
	p.dst = dst
	switch {
	case !p.flowing || dst == was:
	case dst.Broker < 0: // the queue must not hold memory while there is no leader
		p.doubt(Doubt{Why: "no_leader"})
	case was.Known && dst.Known && dst.ID != was.ID:
		p.doubt(Doubt{Why: "leader_epoch"}) // The destination's topic has another id, so its log may be another one.
	case dst.Epoch != p.log.Open().PEpoch:
		p.doubt(Doubt{Why: "leader_epoch"}) // Batches under another leader epoch than the open span's would be dead (F4a, F4b).
	}
}

// From says where a pipeline goes on.
type From struct {
	Tail   destlog.Tail
	Leader conns.Leader // of the destination, when the owner read the tail
	// Fresh says that the record has a new generation, in which all earlier writes of unknown outcome are dead.
	Fresh bool
	// CaughtUp is when this or a former owner had last caught up with the source, or zero.
	CaughtUp time.Time
}

// Start makes a halted pipeline flow in the record's open generation. No write may be in flight. If the destination has
// changed its leader since the tail was read, the pipeline halts again at once, with a [Doubt].
func (p *Pipeline) Start(from From) {
	defer p.kick()
	p.mu.Lock()
	defer p.mu.Unlock()
	o := p.log.Open()
	t := from.Tail
	t.Under = o.Gen
	p.gen = o.Gen
	p.tail = t
	p.expected = max(t.P, o.PStart)
	p.caughtOnce = from.CaughtUp
	p.recent.dropFrom(t.P)
	p.txns.written = window.Start{}
	p.txns.safe = window.Start{}
	if p.reached.IsZero() && !from.CaughtUp.IsZero() { // it keeps its rank over a change of the owner
		p.reached = time.Now()
	}
	if from.Fresh {
		p.unsure = -1
		p.disowned = false
	}
	p.lastErr = ""
	p.doubted = Doubt{}
	p.drain = false
	p.produceTry = 0
	p.writeWait = time.Time{}
	p.walk.Open = chunks.OpenTxns{}
	p.dropQueue()
	if t.OpenAt {
		p.forgetOpen()
	}
	p.prioritize()
	if p.dst.Epoch != from.Leader.Epoch || p.dst.Broker != from.Leader.Broker {
		p.doubted = Doubt{Why: "leader_epoch"}
		return
	}
	p.flowing = true
	p.rouse()
	p.publish()
}

// Halt stops fetching and writing, and drops the queue and all needs but an error. A write in flight goes on, and the
// owner is woken when it has ended. Halt reports whether the pipeline flowed until now.
func (p *Pipeline) Halt() (flowed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	flowed = p.flowing
	p.pinned = false
	p.halt()
	p.report()
	return flowed
}

// halt is the only way to stop flowing. mu is held.
func (p *Pipeline) halt() {
	p.flowing = false
	p.todo = todo{err: p.todo.err}
	p.rouse()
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
		p.markUnsure(p.sentAt)
		p.settled()
	}
}

// doubt halts the pipeline until the owner has read the log again. Both happen under one lock, so nothing is sent and
// no checkpoint is taken in between. mu is held.
func (p *Pipeline) doubt(d Doubt) {
	if p.flowing {
		p.abandon()
		p.doubted = d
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
		p.idle = idle
	}
	p.mu.Unlock()
	if busy {
		if !turn.Wait(ctx, idle) {
			return false
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.unsure < 0
}

// Close frees all that the pipeline holds, and withdraws its tail from the readers. It must not be started again.
func (p *Pipeline) Close() {
	defer p.ws.remove(p)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.abandon()
	p.dropWindows()
	if p.live != nil {
		p.live.Retract()
	}
}

func (p *Pipeline) markUnsure(at int64) {
	if p.unsure < 0 || at < p.unsure {
		p.unsure = at
	}
}

// disown marks a write that has landed at a physical offset, and must not count.
func (p *Pipeline) disown(at int64) {
	p.markUnsure(at)
	p.disowned = true
}

// leaders returns the partition's leaders on the source and on the destination.
func (p *Pipeline) leaders() (src, dst conns.Leader) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.src, p.dst
}

// kick lets fetchers and writers look at a flowing pipeline again. mu is not held.
func (p *Pipeline) kick() {
	p.mu.Lock()
	p.rouse()
	flowing := p.flowing
	src := p.src.Broker
	dst := p.dst.Broker
	p.mu.Unlock()
	if flowing {
		p.ws.kickFetcher(src)
		p.ws.kickWriter(p, dst)
	}
}

// publish makes the confirmed end of the log visible to this instance's readers. mu is held.
func (p *Pipeline) publish() {
	p.ws.moves.Add(1)
	p.tellMoved()
	t := p.live.Tail()
	if p.shadowing() {
		if p.prepared() {
			s := p.shown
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
		EverShown: max(t.EverShown, v, p.tail.Position, p.mayShow),
		Sure:      p.mayShow >= 0,
		Gen:       p.log.Open().Gen,
		Newest:    p.log.Chain.Newest(),
	})
	if p.tail.Position >= p.stats.SourceEnd {
		p.stats.CaughtUp = time.Now()
	}
}

// settled wakes whoever waits until no write is in flight. That may be the owner, the partition's goroutine, which does all that may
// block. mu is held.
func (p *Pipeline) settled() {
	if p.inflight != nil {
		return
	}
	if p.idle != nil {
		close(p.idle)
		p.idle = nil
	}
	switch {
	case !p.flowing:
		p.wake() // The owner of a halted pipeline waits for the last write to end.
	case p.todo.question != nil || p.suspect != nil || p.switchDue():
		// The owner has work that needs the log to stand still. It asks the source whether the copy has diverged (question), inspects
		// another writer's batches (suspect), or replaces a compacted log with its rebuilt copy (switchDue).
		p.wake()
	}
}
