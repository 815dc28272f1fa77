package pipeline

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ratelimit"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/status/exposure"
)

// Config holds the connections, memory budgets, settings and callbacks that all partitions of one mirror share for fetching and writing.
// All fields except Spools, TxnsNeedRelease and OnTxnsEnded are required.
type Config struct {
	Mirror       string
	Source, Dest *kconn.Dialer
	// These pools serve occasional requests. Fetchers and writers have connections of their own.
	SourcePool, DestPool *conns.Pool
	SourceEnds           *conns.OffsetLookups
	Spools               Spools // if nil, transaction buffers stay in memory
	Memory               *Memories
	Metrics              Metrics
	Logger               *slog.Logger
	Tuning               Tuning
	// DelaysStart delays the deletion of old records. When the source's log start offset rises, the copy's rises only after
	// [Pipeline.AllowStart] has allowed it.
	DelaysStart bool

	// RefreshSource and RefreshDest request newer metadata soon, and SyncConfigs requests a sync of the topics' configs. They must not
	// block.
	RefreshSource, RefreshDest, SyncConfigs func()
	// Unclean reports whether a topic's copy is truncated when the source loses records in an unclean leader election.
	Unclean func(topic string) bool
	// SplitsTimes reports whether all instances can serve merged batches with LogAppendTime, by restoring each record's own timestamp. It
	// may be nil.
	SplitsTimes func() bool
	// TxnsNeedRelease reports whether ended transactions must wait for [Pipeline.Release] before they are written. OnTxnsEnded is called
	// when a partition has such waiting transactions. Neither function may block or call the pipeline.
	TxnsNeedRelease func() bool
	OnTxnsEnded     func(partkey.Key)
}

// Tuning holds the performance settings of a mirror's fetching and writing, such as request sizes, timeouts and the number of connections.
// mirror.Tuning explains the fields. This package applies no defaults.
type Tuning struct {
	Acks                                  int16
	FetchMaxBytes, FetchPartitionMaxBytes int32
	ProduceMaxBytes, Lanes, SlowWorkers   int
	FetchWaitMax, ProduceTimeout          time.Duration
	FarAway, SpoolAfter                   time.Duration
	SpoolMaxBytes                         int64
	KeepBatches                           bool
	// NoNewHeaders keeps the mirror from merging batches that have holes between them, because that adds a header to each record. It is for
	// topics that are to be read directly at the brokers later. It has no effect on compacted topics.
	NoNewHeaders bool
}

// Metrics are the Prometheus metrics for one mirror's requests to the brokers: errors of Fetch, Produce and dials, and the duration of
// Produce requests.
type Metrics struct {
	FetchErrors, ProduceErrors *prometheus.CounterVec // by code
	Dials                      *prometheus.CounterVec // failed dials, by side and cause
	Produced                   func(broker string, took time.Duration)
}

// Workers manages the goroutines that copy one mirror's records: fetchers for the source's brokers, writers for the destination's brokers,
// and a pool that re-encodes batches. It assigns each partition's [Pipeline] to a fetcher and a writer. Its methods may be called before
// Run too.
type Workers struct {
	Config
	*routingTable
	Limit ratelimit.Limiter // the rate limit on the fetched bytes

	recoder *recodePool
	sizes   chunks.Sizer
	// dedicated says that this Workers belongs to a wave that doesn't share its fetchers and writers with the mirror's other waves. It
	// changes only under mu.
	dedicated atomic.Bool
}

// routingTable holds the fetchers and writers of a mirror, the partitions to assign to them, and the brokers' addresses. All waves of the
// mirror share one table, and so share their connections.
type routingTable struct {
	SourceQuota, DestQuota exposure.Quota // whether the source or the destination throttles the mirror

	first *Workers // the Workers whose Run assigns the partitions
	// common is the Workers under which the shared fetchers and writers run. With a single wave, that is first. With several waves, it is
	// an extra Workers that belongs to no wave.
	common       *Workers
	ended        chan struct{}
	changes      atomic.Uint64
	anyProtected atomic.Bool // zero_loss protects some topic (link.go)
	reroute      jobs.WakeChan
	loops        sync.WaitGroup // fetchers and writers

	linksMu sync.Mutex
	links   map[laneKey]*link // by source broker and priority

	mu           sync.Mutex
	ctx          context.Context // ctx is the context of Run. It is nil before and after Run, when no goroutine may be started.
	parts        map[*Pipeline]struct{}
	source, dest map[int32]string // the brokers' addresses
	far          map[int32]bool   // the source brokers with a long round-trip time
	fetchers     map[laneKey]*fetcher
	writers      map[laneKey]*writer
}

// NewWorkers returns workers without pipelines.
func NewWorkers(c Config) *Workers {
	ws := &Workers{Config: c, recoder: newRecodePool()}
	ws.routingTable = &routingTable{
		first: ws, common: ws, ended: make(chan struct{}), reroute: make(jobs.WakeChan, 1),
		parts: map[*Pipeline]struct{}{}, far: map[int32]bool{}, links: map[laneKey]*link{},
		fetchers: map[laneKey]*fetcher{}, writers: map[laneKey]*writer{},
	}
	return ws
}

// These constants delay the assignment of partitions to fetchers and writers. The delay routePause lets one run cover the thousands of
// partitions that are added or removed together. Each run goes over all partitions, so two runs are also at least routeEach per partition
// apart.
const (
	routePause = 2 * time.Millisecond
	routeEach  = 4 * time.Microsecond
)

// Run drives the pipelines until ctx ends. It returns when all of its goroutines have ended.
func (ws *Workers) Run(ctx context.Context) {
	// The recodePool ends last, because it must free the buffers of the jobs that the fetchers and writers have submitted.
	recodeCtx, endRecoding := context.WithCancel(context.WithoutCancel(ctx))
	var recoders sync.WaitGroup
	for range ws.Tuning.SlowWorkers {
		recoders.Go(func() { ws.recoder.work(recodeCtx) })
	}
	if ws == ws.first {
		ws.keepRouting(ctx)
	}
	<-ws.ended
	endRecoding()
	recoders.Wait()
}

// keepRouting reassigns the partitions to fetchers and writers whenever that is requested. It returns when ctx has ended and all fetchers
// and writers have stopped.
func (ws *Workers) keepRouting(ctx context.Context) {
	defer close(ws.ended)
	ws.mu.Lock()
	ws.ctx = ctx
	ws.mu.Unlock()
	for ctx.Err() == nil {
		ws.mu.Lock()
		ws.route()
		next := time.Now().Add(routeEach * time.Duration(len(ws.parts)))
		ws.mu.Unlock()
		select {
		case <-ws.reroute:
			backoff.Sleep(ctx, max(routePause, time.Until(next)))
		case <-ctx.Done():
		}
		select {
		case <-ws.reroute: // the next run of route also serves this request
		default:
		}
	}
	ws.mu.Lock()
	ws.ctx = nil
	ws.mu.Unlock()
	ws.loops.Wait()
}

// routeSoon requests a reassignment of the partitions to fetchers and writers. It takes no lock.
func (ws *Workers) routeSoon() { ws.reroute.Wake() }

func (ws *Workers) add(p *Pipeline) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	ws.parts[p] = struct{}{}
}

func (ws *Workers) remove(p *Pipeline) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	delete(ws.parts, p)
	p.assignTo(writerSide, nil)
	p.assignTo(fetcherSide, nil)
	ws.routeSoon()
}

// SetBrokers sets the addresses of both clusters' brokers, by node id. The maps must not be changed afterwards.
func (ws *Workers) SetBrokers(source, dest map[int32]string) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	moved := !maps.Equal(source, ws.source) || !maps.Equal(dest, ws.dest)
	if source != nil { // a wave may have no metadata yet
		ws.source = source
	}
	if dest != nil {
		ws.dest = dest
	}
	if moved || ws.common == ws {
		ws.route()
	} else { // Every wave passes the same metadata, so one delayed run of route serves them all.
		ws.routeSoon()
	}
}

// SetFar records whether a source broker is far away. Such a broker is read over several connections.
func (ws *Workers) SetFar(broker int32, far bool) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	if ws.far[broker] != far {
		ws.far[broker] = far
		ws.route()
	}
}

// Changes returns a counter that rises whenever the log end of any pipeline changes, including the pipelines of other waves. A caller can
// skip re-reading the pipelines while the counter is unchanged.
func (ws *Workers) Changes() uint64 { return ws.changes.Load() }

// Load returns the number of fetchers, and the number of batches that wait to be re-encoded.
func (ws *Workers) Load() (fetchers, recoding int) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	return len(ws.fetchers), int(ws.recoder.busy.Load())
}
