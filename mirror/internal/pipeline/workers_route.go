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

// laneKey identifies one fetcher or writer, and so one of the mirror's connections to a broker. It consists of the broker, the partitions'
// priority, and a lane, which numbers the parallel connections to that broker.
type laneKey struct {
	broker int32
	level  priority.Level
	lane   int
	// transactional marks the fetchers of partitions with transactions. Unlike other fetchers, they send READ_UNCOMMITTED requests when
	// needed, and pause longer between such requests.
	transactional bool
	wave          *Workers // the wave to which the fetcher or writer is dedicated, or nil
}

// route assigns each partition to a fetcher and a writer, and starts and stops fetchers and writers as needed. mu is held.
func (ws *Workers) route() {
	if ws.ctx == nil {
		return
	}
	fetch := map[laneKey][]*Pipeline{}
	write := map[laneKey][]*Pipeline{}
	// broker addresses, from the newest metadata if it has them
	from := map[int32]string{}
	to := map[int32]string{}
	led := map[laneKey][]*Pipeline{} // each source broker's partitions, before they are divided among its fetchers
	for _, p := range sortParts(slices.Collect(maps.Keys(ws.parts))) {
		s, d := p.leaders()
		level := p.Priority()
		if s.Broker >= 0 {
			first := laneKey{broker: s.Broker, level: level, transactional: p.hasTxnBuffer(), wave: p.ws.selfIfDedicated()}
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
		for lane, some := range splitIntoLanes(ps, ws.maxLanes(k)) {
			k.lane = lane
			if len(some) > 0 {
				fetch[k] = some
			}
		}
	}
	assign(ws, ws.fetchers, fetch, from, newFetcher)
	ws.setLaneCounts(led)
	ws.finishReplacedWriters(write, to)
	assign(ws, ws.writers, write, to, newWriter)
}

// splitIntoLanes divides sorted partitions among a broker's fetchers. A small number of partitions is assigned round-robin, which is the
// most even. With many partitions, each partition's fetcher is chosen independently of the other partitions. Otherwise a new partition
// would move all later partitions to another fetch session.
func splitIntoLanes(ps []*Pipeline, lanes int) [][]*Pipeline {
	if lanes == 1 {
		return [][]*Pipeline{ps}
	}
	byLane := make([][]*Pipeline, lanes)
	for i, p := range ps {
		if len(ps) >= manyPartitions {
			// A broker typically leads every nth partition, so the partition number modulo lanes could leave some fetchers without
			// partitions. The other terms spread the numbers.
			i = int(crc32.ChecksumIEEE([]byte(p.topic))>>2) + int(p.partition) + int(p.partition)/lanes
		}
		byLane[i%lanes] = append(byLane[i%lanes], p)
	}
	return byLane
}

// finishReplacedWriters lets a writer that is no longer needed complete its request before it ends. Cancelling the request would leave the
// outcome of its batches unknown. This applies only if another writer remains for the same broker and connection number. That happens when
// partitions get another priority, or their wave gets its own writers. mu is held.
func (ws *Workers) finishReplacedWriters(want map[laneKey][]*Pipeline, addrs map[int32]string) {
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

// worker is the common interface of fetchers and writers, the goroutines that each serve some partitions at one broker. The code that
// starts, updates and stops them uses it.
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
		w := start(cmp.Or(k.wave, ws.common), k, addrs[k.broker])
		ctx := ws.ctx
		have[k] = w
		// A worker shows its connection errors in the status of its partitions. So the worker must have its partitions before it runs.
		w.setParts(ps)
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

// wakeUps collects the fetchers and writers that must be woken because of a broker's response, and the metadata that must be refreshed.
// Each is then woken only once, after the whole response has been handled.
type wakeUps struct {
	fetchers []int32 // by broker
	writers  []laneKey
	// smallResponse is set while a small Fetch response is handled. The writers to wake are then collected in it, and are woken only when
	// all of the response's batches have been merged.
	smallResponse *smallResponse
	// lingered has the partitions that collected more small batches while the Produce request was in flight. The request's writer sends
	// those batches next.
	lingered     lingeringSet
	source, dest bool // that cluster's metadata is out of date
}

func (w *wakeUps) send(ws *Workers) {
	for _, broker := range w.fetchers {
		ws.wakeFetchers(broker)
	}
	for _, k := range w.writers {
		ws.wakeLane(k)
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
	return laneKey{broker: broker, level: p.Priority(), lane: int(p.partition) % ws.Tuning.Lanes, wave: p.ws.selfIfDedicated()}
}

// wakeWriter wakes the writer of a partition.
func (ws *Workers) wakeWriter(p *Pipeline, broker int32) { ws.wakeLane(ws.writerKey(p, broker)) }

func (ws *Workers) wakeLane(k laneKey) {
	ws.mu.Lock()
	w := ws.writers[k]
	ws.mu.Unlock()
	if w != nil {
		w.wake.Wake()
	}
}

// wakeFetchers wakes all fetchers of a source broker that may serve pipelines of ws.
func (ws *Workers) wakeFetchers(broker int32) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	of := ws.selfIfDedicated()
	for level := range priority.Levels {
		for _, transactional := range [...]bool{false, true} {
			k := laneKey{broker: broker, level: level, transactional: transactional, wave: of}
			for k.lane = range ws.maxLanes(k) {
				if routed := ws.fetchers[k]; routed != nil {
					for f := range routed.withPartner {
						f.wake.Wake()
					}
				}
			}
		}
	}
}

// allFetchers yields all fetchers: those in the routing table, and the extra fetchers that they have started for their busy partitions. mu
// is held.
func (ws *Workers) allFetchers(yield func(*fetcher) bool) {
	for _, routed := range ws.fetchers {
		for f := range routed.withPartner {
			if !yield(f) {
				return
			}
		}
	}
}

// setLaneCounts stores in each fetcher how many connections (lanes) read from its broker. The map gives the partitions that each broker
// leads. mu is held.
func (ws *Workers) setLaneCounts(led map[laneKey][]*Pipeline) {
	for k, f := range ws.fetchers {
		lanes := min(len(led[laneKey{broker: k.broker, level: k.level, transactional: k.transactional, wave: k.wave}]), ws.maxLanes(k))
		f.transactional.Store(k.transactional)
		f.lanes.Store(int32(lanes))
	}
}

// brokerLoop is the common part of fetchers and writers, the goroutines that each send Fetch or Produce requests to one broker. It holds
// the partitions that the goroutine serves, and can wake or end the goroutine.
type brokerLoop struct {
	ws     *Workers
	broker int32
	level  priority.Level // the priority of the loop's partitions
	addr   string
	wake   jobs.WakeChan
	side   int // writerSide or fetcherSide: the loop's index in a pipeline's assignments
	// routed is the loop to which the routing table has assigned this loop's partitions. Normally that is the loop itself. But if a fetcher
	// starts a second fetcher for its busy partitions, the second fetcher's routed is the first (fetcher_busy.go).
	routed *brokerLoop
	// transferNanos is the total time, in nanoseconds, during which the loop's requests and responses were being transferred.
	transferNanos atomic.Int64

	awake active.Set[*Pipeline]
	// listed is the version of awake from which sorted was built. Only the loop's goroutine uses listed and sorted.
	listed active.Cursor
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
	l.wake = make(jobs.WakeChan, 1)
	l.routed = l
}

func (l *brokerLoop) setParts(ps []*Pipeline) {
	for _, p := range ps {
		p.assignTo(l.side, l)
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

// activeParts returns the pipelines that are running and not idle, sorted. The result is valid until the next call.
func (l *brokerLoop) activeParts() []*Pipeline {
	if now := l.awake.Now(); now != l.listed {
		clear(l.sorted) // the reused slice must not keep removed partitions in memory
		l.sorted = sortParts(l.awake.Active(l.sorted[:0]))
		l.listed = now
	}
	return l.sorted
}

// begin returns the context for the loop's goroutine. The context ends with ctx, or when retire is called.
func (l *brokerLoop) begin(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx = transit.Observe(ctx, func(from, to time.Time) { l.transferNanos.Add(int64(to.Sub(from))) })
	ctx, cancel := context.WithCancel(priority.With(ctx, l.level))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.cancel = cancel
	if l.retired {
		cancel()
	}
	return ctx, cancel
}

// TransferTime returns the total time that the pipeline's fetcher and writer have spent transferring bytes. The value grows during a
// transfer, and jumps when the pipeline gets another fetcher or writer.
func (p *Pipeline) TransferTime() (d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.assignments {
		if s.loop != nil && p.running {
			d += time.Duration(s.loop.transferNanos.Load())
		}
	}
	return d
}

// retire ends the loop without waiting. Workers.Run waits for the loop's goroutine.
func (l *brokerLoop) retire() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.retired = true
	l.parts = nil
	if l.cancel != nil {
		l.cancel()
	}
}
