package mirror

import (
	"log/slog"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/exposure"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fault"
)

// pipeline is the hot path of one partition: fetch, stamp, queue, write. Fetchers
// and writers call it, and it never makes them wait for the ledger. It leaves such
// work in todo for the partition's goroutine.
type pipeline struct {
	eng       *Engine
	topic     string
	partition int32
	compacted bool
	dest      *destlog.Reader
	of        *Partition
	slog      *slog.Logger
	met       partMetrics
	wake      wakeChan // wakes the partition's goroutine

	mu    sync.Mutex
	state state
	todo  todo
	rec   *ledger.Record
	log   *epoch.Log // the log in rec that is written to: the shadow, if there is one
	live  *ledger.Live
	errOp string // the last error, for status
	stats stats

	reading             // pipeline_fetched.go
	queuing             // pipeline_queue.go
	writing             // pipeline_writer.go
	compaction          // shadow.go
	txns       txnState // txn_window.go
}

// todo is what the pipeline asks of the partition's goroutine.
type todo struct {
	told    *item // the goroutine was woken to add this item's epoch to the chain
	bump    bool  // raise the epoch shown, because the source's comes near it
	advance int64 // move the log start up to here, or -1
	ask     *ask  // ask the source about the end of the log
	err     error // fail the partition with this error
}

// stats are numbers for lag and describe.
type stats struct {
	sourceStart, sourceEnd int64     // the source's log start and last stable offset; -1 if unknown
	sourceHigh             int64     // the high watermark that was heard last; -1 unknown
	highMoved              time.Time // when an answer first named that one
	caughtUp               time.Time
	lastFetch, lastAppend  time.Time
	bytes, records         int64 // appended, for the mean record size
	verified               int32 // the leader epoch under which the source last accepted the fetch offset, or -1
	progressed             bool  // something was appended since the partition left FAILED

	exposure exposure.Meter // what a failover would lose
}

// leaders returns the partition's leaders on the source and on the destination.
func (p *pipeline) leaders() (src, dst conns.Leader) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.src, p.dst
}

// setSource applies new metadata of the source. It does nothing unless known is set.
func (p *pipeline) setSource(l conns.Leader, known bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !known {
		return
	}
	if l.Known && p.src.Known && l.ID == p.src.ID && l.Epoch < p.src.Epoch {
		return // the metadata came from a broker that lags
	}
	switch {
	case l.Known:
		p.goneSince = time.Time{}
		if mirrored := p.mirroredID(); p.copying() && !l.ID.IsZero() && !mirrored.IsZero() && l.ID != mirrored {
			p.setTodoErr(fault.ForGood(fault.Recreated, "the source topic was deleted and created again (id %s, mirrored was %s): %s", l.ID, mirrored, choices(p.topic)))
		}
	case p.goneSince.IsZero():
		p.goneSince = time.Now()
	case time.Since(p.goneSince) >= p.eng.Tuning.GoneAfter && p.copying():
		p.setTodoErr(fault.ForGood(fault.Deleted, "the source topic is gone from the source cluster: %s", choices(p.topic)))
	}
	if l == p.src {
		return
	}
	if l.Broker != p.src.Broker || l.Epoch != p.src.Epoch {
		p.token++ // an answer of the old leader doesn't count
		p.sourceWait, p.sourceTry = time.Time{}, 0
	}
	p.src = l
	if is[running](p.state) && p.near(l.Epoch, p.log, p.dst.Epoch) {
		p.todo.bump = true
	}
	p.wake.wake()
}

// mirroredID is the source topic's id as it was when mirroring began, zero if
// not known. mu is held.
func (p *pipeline) mirroredID() ledger.ID {
	if p.rec != nil && !p.rec.SourceTopicID.IsZero() {
		return p.rec.SourceTopicID
	}
	return p.src.ID
}

// copying reports whether the current state depends on the source. mu is held.
func (p *pipeline) copying() bool {
	return is[running](p.state) || is[recovering](p.state) || is[awaiting](p.state)
}

// near reports whether the source's leader epoch sle is so close to the epoch shown to clients that the latter must be
// raised. pe is the destination's leader epoch.
func (p *pipeline) near(sle int32, l *epoch.Log, pe int32) bool {
	return sle > l.Shown(pe)-p.eng.Tuning.fencingMargin
}

// setDest applies new metadata of the destination.
func (p *pipeline) setDest(l conns.Leader) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l.Known && p.dst.Known && l.ID == p.dst.ID && l.Epoch < p.dst.Epoch {
		return
	}
	if l == p.dst {
		return
	}
	again := p.dst.Known && l.Known && l.ID != p.dst.ID
	p.dst = l
	switch {
	case !is[running](p.state):
	case l.Broker < 0: // the queue must not hold memory while there is no leader
		p.doubt("no_leader", regen{})
	case again || l.Epoch != p.log.Open().PEpoch:
		p.doubt("leader_epoch", regen{})
	}
	p.wake.wake()
}

// doubt empties the queue and sends the partition into recovery. The outcome of a write in flight counts as unknown. mu
// is held.
func (p *pipeline) doubt(why string, r regen) {
	if !is[running](p.state) && !is[recovering](p.state) {
		p.wake.wake()
		return
	}
	if p.inflight != nil {
		p.markUnsure(p.sentAt)
		p.inflight = nil
	}
	p.dropQueue()
	if r.why == "" {
		r.why = why
	}
	if s, ok := p.state.(*recovering); ok {
		s.regen = s.regen.merge(r)
	} else {
		p.state = &recovering{Partition: p.of, regen: &r}
	}
	p.todo = todo{advance: -1, err: p.todo.err}
	p.settled()
	p.wake.wake()
}

func (p *pipeline) markUnsure(at int64) {
	if p.unsure < 0 || at < p.unsure {
		p.unsure = at
	}
}

// kick lets fetchers and writers look at the partition again.
func (p *pipeline) kick() {
	src, dst := p.leaders()
	p.eng.kickFetcher(src.Broker)
	p.eng.kickWriter(p.of, dst.Broker)
}

// publish makes the confirmed end of the log visible to this instance's readers. mu is held.
func (p *pipeline) publish() {
	p.eng.moves.Add(1)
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
		VEnd: v, Position: max(p.tail.Position, v), PEnd: p.tail.P,
		PEpoch: p.log.Open().PEpoch, EverShown: max(t.EverShown, v, p.tail.Position, p.mayShow), Sure: p.mayShow >= 0, Gen: p.log.Open().Gen, Newest: p.log.Chain.Newest(),
	})
	if p.tail.Position >= p.stats.sourceEnd {
		p.stats.caughtUp = time.Now()
	}
}

// report publishes the numbers that describe shows. mu is held.
func (p *pipeline) report() {
	if p.live == nil {
		return
	}
	p.live.SetStatus(ledger.Status{
		SourceStart: p.stats.sourceStart, SourceEnd: p.stats.sourceEnd, SourceEpoch: p.src.Epoch, Position: p.tail.Position,
		LastFetch: p.stats.lastFetch, LastAppend: p.stats.lastAppend, Error: p.errOp,
		Held: p.heldStatus(),
	})
}

// settled wakes a hand-over or a job that waits until no write is in flight. mu is held.
func (p *pipeline) settled() {
	if p.inflight != nil {
		return
	}
	if p.idle != nil {
		close(p.idle)
		p.idle = nil
	}
	switch {
	case is[stopping](p.state) || is[pausing](p.state):
		p.wake.wake()
	case is[running](p.state) && (p.todo.ask != nil || p.suspect != nil || p.switchDue()):
		p.wake.wake()
	}
}
