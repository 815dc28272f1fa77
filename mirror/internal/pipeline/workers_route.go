package pipeline

import (
	"cmp"
	"context"
	"hash/crc32"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
)

type laneKey struct {
	broker int32
	level  priority.Level
	lane   int
	// windows marks the fetchers of partitions with transactions. Their requests need
	// another isolation level and another pace than those of the rest.
	windows bool
	of      *Workers // the wave that has the lane for itself, or nil
}

// route tells fetchers and writers which partitions are theirs. mu is held.
func (ws *Workers) route() {
	if ws.ctx == nil {
		return
	}
	fetch := map[laneKey][]*Pipeline{}
	write := map[laneKey][]*Pipeline{}
	// broker addresses, from the newest metadata if it has them
	from := map[int32]string{}
	to := map[int32]string{}
	led := map[laneKey][]*Pipeline{} // under the key of lane 0
	for _, p := range sortParts(slices.Collect(maps.Keys(ws.parts))) {
		s, d := p.leaders()
		level := p.Priority()
		if s.Broker >= 0 {
			first := laneKey{broker: s.Broker, level: level, windows: p.windowed(), of: p.ws.ownLanes()}
			led[first] = append(led[first], p)
			from[s.Broker] = cmp.Or(ws.source[s.Broker], s.Addr)
		}
		if d.Broker >= 0 {
			k := ws.writerKey(p, d.Broker)
			k.level = level
			write[k] = append(write[k], p)
			to[d.Broker] = cmp.Or(ws.dest[d.Broker], d.Addr)
		}
	}
	for k, ps := range led {
		for lane, some := range deal(ps, ws.mostLanes(k)) {
			k.lane = lane
			if len(some) > 0 {
				fetch[k] = some
			}
		}
	}
	assign(ws, ws.fetchers, fetch, from, newFetcher)
	ws.share(led)
	ws.relieve(write, to)
	assign(ws, ws.writers, write, to, newWriter)
}

// deal shares sorted partitions out among lanes. A few go round, which is the most even. Of many, each has a lane that doesn't
// depend on the others, because one that joins would otherwise move all later ones to another fetch session.
func deal(ps []*Pipeline, lanes int) [][]*Pipeline {
	if lanes == 1 {
		return [][]*Pipeline{ps}
	}
	dealt := make([][]*Pipeline, lanes)
	for i, p := range ps {
		if len(ps) >= crowded {
			// Brokers lead every nth partition, so the numbers alone could leave lanes out.
			i = int(crc32.ChecksumIEEE([]byte(p.topic))>>2) + int(p.partition) + int(p.partition)/lanes
		}
		dealt[i%lanes] = append(dealt[i%lanes], p)
	}
	return dealt
}

// relieve lets a writer finish its request if its partitions may only have changed their priority or their wave's lanes. To retire
// it would leave the outcome of their batches unknown. mu is held.
func (ws *Workers) relieve(want map[laneKey][]*Pipeline, addrs map[int32]string) {
	goesOn := map[laneKey]bool{}
	for k := range want {
		goesOn[laneKey{broker: k.broker, lane: k.lane}] = true
	}
	for k, w := range ws.writers {
		if want[k] == nil && goesOn[laneKey{broker: k.broker, lane: k.lane}] && addrs[k.broker] == w.addr {
			w.finish()
			delete(ws.writers, k)
		}
	}
}

// worker is a fetcher or a writer.
type worker interface {
	comparable
	run(ctx context.Context)
	setParts(ps []*Pipeline)
	retire()
	address() string
}

// assign starts, updates and retires workers until they match want. mu is held.
func assign[W worker](
	ws *Workers,
	have map[laneKey]W,
	want map[laneKey][]*Pipeline,
	addrs map[int32]string,
	start func(ws *Workers, k laneKey, addr string) W,
) {
	var none W
	for k, ps := range want {
		if old := have[k]; old != none {
			if old.address() == addrs[k.broker] {
				old.setParts(ps)
				continue
			}
			old.retire()
		}
		w := start(cmp.Or(k.of, ws.common), k, addrs[k.broker])
		ctx := ws.ctx
		have[k] = w
		w.setParts(ps) // before it runs, or no partition would hear of its first error
		ws.loops.Go(func() { w.run(ctx) })
	}
	for k, w := range have {
		if want[k] == nil {
			w.retire()
			delete(have, k)
		}
	}
}

func sortParts(ps []*Pipeline) []*Pipeline {
	slices.SortFunc(ps, func(a, b *Pipeline) int {
		if a.topic != b.topic {
			return cmp.Compare(a.topic, b.topic)
		}
		return cmp.Compare(a.partition, b.partition)
	})
	return ps
}

// wakeUps collects who has work after an answer, so that each is woken once, when all of the answer has been handled.
type wakeUps struct {
	fetchers     []int32 // by broker
	writers      []laneKey
	trickle      *trickle // if set, it wakes the writers instead
	lingered     lingered // the writer sees to these itself
	source, dest bool     // that cluster's metadata is out of date
}

func (w *wakeUps) send(ws *Workers) {
	for _, broker := range w.fetchers {
		ws.kickFetcher(broker)
	}
	for _, k := range w.writers {
		ws.kickLane(k)
	}
	if w.source {
		ws.RefreshSource()
	}
	if w.dest {
		ws.RefreshDest()
	}
}

func including[T comparable](set []T, x T) []T {
	if slices.Contains(set, x) {
		return set
	}
	return append(set, x)
}

func (ws *Workers) writerKey(p *Pipeline, broker int32) laneKey {
	return laneKey{broker: broker, level: p.Priority(), lane: int(p.partition) % ws.Tuning.Lanes, of: p.ws.ownLanes()}
}

// kickWriter wakes the writer of a partition.
func (ws *Workers) kickWriter(p *Pipeline, broker int32) { ws.kickLane(ws.writerKey(p, broker)) }

func (ws *Workers) kickLane(k laneKey) {
	ws.mu.Lock()
	w := ws.writers[k]
	ws.mu.Unlock()
	if w != nil {
		w.wake.Wake()
	}
}

// kickFetcher wakes the fetchers of a source broker that may serve the same pipelines as ws.
func (ws *Workers) kickFetcher(broker int32) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	of := ws.ownLanes()
	for level := range priority.Levels {
		for _, windows := range [...]bool{false, true} {
			k := laneKey{broker: broker, level: level, windows: windows, of: of}
			for k.lane = range ws.mostLanes(k) {
				if routed := ws.fetchers[k]; routed != nil {
					for f := range routed.withPartner {
						f.wake.Wake()
					}
				}
			}
		}
	}
}

// allFetchers yields the routed fetchers and their partners. mu is held.
func (ws *Workers) allFetchers(yield func(*fetcher) bool) {
	for _, routed := range ws.fetchers {
		for f := range routed.withPartner {
			if !yield(f) {
				return
			}
		}
	}
}

// share tells each fetcher how many connections read from its broker. led has the broker's partitions. mu is held.
func (ws *Workers) share(led map[laneKey][]*Pipeline) {
	for k, f := range ws.fetchers {
		lanes := min(len(led[laneKey{broker: k.broker, level: k.level, windows: k.windows, of: k.of}]), ws.mostLanes(k))
		f.windows.Store(k.windows)
		f.lanes.Store(int32(lanes))
	}
}

// brokerLoop is the common part of fetchers and writers. It holds the partitions that one broker's goroutine serves,
// and can end that goroutine.
type brokerLoop struct {
	ws     *Workers
	broker int32
	level  priority.Level // of its partitions
	addr   string
	wake   jobs.Wake
	side   int // which of a pipeline's seats is with this loop
	// routed is the loop that has the list of partitions: this one, or the fetcher that has started it (fetcher_busy.go).
	routed *brokerLoop
	// carrying sums up the nanoseconds in which its requests and answers were in transfer.
	carrying atomic.Int64

	awake  active.Set[*Pipeline]
	listed active.Cursor // when sorted was taken; these two belong to the loop's goroutine
	sorted []*Pipeline

	mu      sync.Mutex
	parts   []*Pipeline
	retired bool
	cancel  context.CancelFunc
}

func (l *brokerLoop) init(ws *Workers, k laneKey, addr string) {
	l.ws = ws
	l.broker = k.broker
	l.level = k.level
	l.addr = addr
	l.wake = make(jobs.Wake, 1)
	l.routed = l
}

func (l *brokerLoop) setParts(ps []*Pipeline) {
	for _, p := range ps {
		p.sit(l.side, l)
	}
	l.mu.Lock()
	l.parts = ps
	l.mu.Unlock()
	l.wake.Wake()
}

func (l *brokerLoop) address() string { return l.addr }

func (l *brokerLoop) partitions() []*Pipeline {
	l.routed.mu.Lock()
	defer l.routed.mu.Unlock()
	return l.routed.parts
}

// awakeParts returns the partitions that flow and are not quiet, sorted. The result holds until the next call.
func (l *brokerLoop) awakeParts() []*Pipeline {
	if now := l.awake.Now(); now != l.listed {
		clear(l.sorted) // it must not keep removed partitions alive
		l.sorted = sortParts(l.awake.Active(l.sorted[:0]))
		l.listed = now
	}
	return l.sorted
}

// begin gives the goroutine its context, which retire ends too.
func (l *brokerLoop) begin(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx = transit.Observe(ctx, func(from, to time.Time) { l.carrying.Add(int64(to.Sub(from))) })
	ctx, cancel := context.WithCancel(priority.With(ctx, l.level))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cancel = cancel
	if l.retired {
		cancel()
	}
	return ctx, cancel
}

// Carrying grows while the pipeline's fetcher or writer is in the middle of a transfer. It jumps when the pipeline gets others.
func (p *Pipeline) Carrying() (d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.seats {
		if s.loop != nil && p.flowing {
			d += time.Duration(s.loop.carrying.Load())
		}
	}
	return d
}

// retire ends the loop; its goroutine is waited for by Workers.Run.
func (l *brokerLoop) retire() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.retired = true
	l.parts = nil
	if l.cancel != nil {
		l.cancel()
	}
}
