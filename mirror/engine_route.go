package mirror

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// Routing gives each partition to the fetcher and the writer of its two leaders.

type laneKey struct {
	broker int32
	lane   int
	// windows marks the fetchers of partitions with transactions. Their requests need
	// another isolation level and another pace than those of the rest.
	windows bool
}

// routeSoon routes once for the many calls that come together when thousands of
// partitions are added or removed. mu is held.
func (e *Engine) routeSoon() {
	if e.routing {
		return
	}
	e.routing = true
	e.spawn(func(ctx context.Context) {
		backoff.Sleep(ctx, 2*time.Millisecond)
		e.mu.Lock()
		defer e.mu.Unlock()
		e.routing = false
		if ctx.Err() == nil {
			e.route()
		}
	})
}

// route tells fetchers and writers which partitions are theirs. mu is held.
func (e *Engine) route() {
	fetch, write := map[laneKey][]*Partition{}, map[laneKey][]*Partition{}
	from, to := map[int32]string{}, map[int32]string{} // broker addresses, from the newest metadata if it has them
	led := map[laneKey]int{}                           // the number of partitions, under the key of lane 0
	for _, p := range sortParts(slices.Collect(maps.Values(e.parts))) {
		s, d := p.leaders()
		if s.Broker >= 0 {
			first := laneKey{broker: s.Broker, windows: p.windowed()}
			k := first
			if e.far[s.Broker] {
				k.lane = led[first] % farLanes
			}
			led[first]++
			fetch[k] = append(fetch[k], p)
			from[s.Broker] = cmp.Or(e.source.Brokers[s.Broker], s.Addr)
		}
		if d.Broker >= 0 {
			k := e.writerKey(p, d.Broker)
			write[k] = append(write[k], p)
			to[d.Broker] = cmp.Or(e.dest.Brokers[d.Broker], d.Addr)
		}
	}
	assign(e, e.fetchers, fetch, from, newFetcher)
	e.share(led)
	assign(e, e.writers, write, to, newWriter)
}

// worker is a fetcher or a writer.
type worker interface {
	comparable
	run(ctx context.Context)
	setParts(ps []*Partition)
	retire()
	address() string
}

// assign starts, updates and retires workers until they match want. mu is held.
func assign[W worker](e *Engine, have map[laneKey]W, want map[laneKey][]*Partition, addrs map[int32]string, start func(e *Engine, broker int32, addr string) W) {
	var none W
	for k, ps := range want {
		w := have[k]
		if addr := addrs[k.broker]; w == none || w.address() != addr {
			if w != none {
				w.retire()
			}
			w = start(e, k.broker, addr)
			have[k] = w
			e.spawn(w.run)
		}
		w.setParts(ps)
	}
	for k, w := range have {
		if want[k] == nil {
			w.retire()
			delete(have, k)
		}
	}
}

func sortParts(ps []*Partition) []*Partition {
	sort.Slice(ps, func(i, j int) bool {
		if ps[i].topic != ps[j].topic {
			return ps[i].topic < ps[j].topic
		}
		return ps[i].partition < ps[j].partition
	})
	return ps
}

// wakeUps collects who has work after an answer, so that each is woken once, when all of the answer has been handled.
type wakeUps struct {
	fetchers     []int32 // by broker
	writers      []laneKey
	source, dest bool // that cluster's metadata is out of date
}

func (w *wakeUps) send(e *Engine) {
	for _, broker := range w.fetchers {
		e.kickFetcher(broker)
	}
	for _, k := range w.writers {
		e.kickLane(k)
	}
	if w.source {
		e.RefreshSource()
	}
	if w.dest {
		e.RefreshDest()
	}
}

func including[T comparable](set []T, x T) []T {
	if slices.Contains(set, x) {
		return set
	}
	return append(set, x)
}

func (e *Engine) writerKey(p *Partition, broker int32) laneKey {
	return laneKey{broker: broker, lane: int(p.partition) % e.Tuning.Lanes}
}

// kickWriter wakes the writer of a partition.
func (e *Engine) kickWriter(p *Partition, broker int32) { e.kickLane(e.writerKey(p, broker)) }

func (e *Engine) kickLane(k laneKey) {
	e.mu.Lock()
	w := e.writers[k]
	e.mu.Unlock()
	if w != nil {
		w.wake.wake()
	}
}

// kickFetcher wakes the fetchers of a source broker.
func (e *Engine) kickFetcher(broker int32) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, windows := range [...]bool{false, true} {
		for k := (laneKey{broker: broker, windows: windows}); e.fetchers[k] != nil; k.lane++ {
			e.fetchers[k].wake.wake()
		}
	}
}

// farLanes is the largest number of connections to a distant source broker. Each brings one answer in a round trip, and
// several small answers are written and freed sooner than one large one.
const farLanes = 16

// distance records whether a source broker is far away, and reroutes if that has changed.
func (e *Engine) distance(broker int32, far bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.far[broker] == far || e.source == nil || e.dest == nil {
		return
	}
	e.far[broker] = far
	e.route()
}

// share tells each fetcher how many connections read from its broker. led counts the broker's partitions. mu is held.
func (e *Engine) share(led map[laneKey]int) {
	for k, f := range e.fetchers {
		lanes := 1
		if e.far[k.broker] {
			lanes = min(led[laneKey{broker: k.broker, windows: k.windows}], farLanes)
		}
		f.windows.Store(k.windows)
		f.lanes.Store(int32(lanes))
	}
}

// brokerLoop is the common part of fetchers and writers. It holds the partitions that one broker's goroutine serves,
// and can end that goroutine.
type brokerLoop struct {
	eng    *Engine
	broker int32
	addr   string
	wake   wakeChan

	mu      sync.Mutex
	parts   []*Partition
	retired bool
	cancel  context.CancelFunc
}

func (l *brokerLoop) init(e *Engine, broker int32, addr string) {
	l.eng, l.broker, l.addr, l.wake = e, broker, addr, make(wakeChan, 1)
}

func (l *brokerLoop) setParts(ps []*Partition) {
	l.mu.Lock()
	l.parts = ps
	l.mu.Unlock()
	l.wake.wake()
}

func (l *brokerLoop) address() string { return l.addr }

func (l *brokerLoop) partitions() []*Partition {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.parts
}

// begin gives the goroutine its context, which retire ends too.
func (l *brokerLoop) begin(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cancel = cancel
	if l.retired {
		cancel()
	}
	return ctx, cancel
}

// retire ends the loop; its goroutine is waited for by Engine.Run.
func (l *brokerLoop) retire() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.retired, l.parts = true, nil
	if l.cancel != nil {
		l.cancel()
	}
}
