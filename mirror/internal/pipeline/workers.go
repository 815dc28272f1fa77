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
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/status/exposure"
)

// Config is what the pipelines of one mirror share. All fields but Spools, Decides and Ended are required.
type Config struct {
	Mirror       string
	Source, Dest *kconn.Dialer
	// These serve occasional requests. Fetchers and writers have connections of their own.
	SourcePool, DestPool *conns.Pool
	SourceEnds           *conns.Ends
	Spools               Spools // nil: windows stay in memory
	Memory               *Memories
	Metrics              Metrics
	Logger               *slog.Logger
	Tuning               Tuning
	// HoldsStart says that a log start of the source takes effect only after [Pipeline.PassStart].
	HoldsStart bool

	// RefreshSource and RefreshDest ask for newer metadata soon, and SyncConfigs for a sync of the topics' configs.
	// They must not block.
	RefreshSource, RefreshDest, SyncConfigs func()
	// Unclean reports whether a topic follows unclean leader elections on the source.
	Unclean func(topic string) bool
	// SplitsTimes reports whether all instances serve merged batches with LogAppendTime. It may be nil.
	SplitsTimes func() bool
	// Decides reports whether transactions wait for [Pipeline.Release], and Ended says that some of a partition do. Neither
	// may block or call the pipeline.
	Decides func() bool
	Ended   func(partkey.Key)
}

// Tuning holds the settings that mirror.Tuning explains. There are no defaults here.
type Tuning struct {
	Acks                                  int16
	FetchMaxBytes, FetchPartitionMaxBytes int32
	ProduceMaxBytes, Lanes, SlowWorkers   int
	FetchWaitMax, ProduceTimeout          time.Duration
	FarAway, SpoolAfter                   time.Duration
	SpoolMaxBytes                         int64
	KeepBatches                           bool
	// NoNewHeaders is for topics that are to be read at the brokers later. Merging then renumbers only compacted ones.
	NoNewHeaders bool
}

// Metrics are the metrics of one mirror's workers.
type Metrics struct {
	FetchErrors, ProduceErrors *prometheus.CounterVec // by code
	Dials                      *prometheus.CounterVec // the failed ones, by side and cause
	Produced                   prometheus.ObserverVec // seconds, by broker
}

// Workers are the goroutines that drive the pipelines of one mirror. Their methods may be called before Run too.
type Workers struct {
	Config
	*routes
	Limit ratelimit.Limiter // on the fetched bytes

	slow  *slowPool
	apart atomic.Bool // waves_shared_workers.go; it changes under mu
}

// routes are the fetchers and writers of a mirror and all its waves.
type routes struct {
	SourceQuota, DestQuota exposure.Quota // whether that cluster throttles the mirror

	first   *Workers // whose Run routes
	common  *Workers // to which the fetchers and writers belong that no wave has for itself
	ended   chan struct{}
	moves   atomic.Uint64
	yields  atomic.Bool // link.go
	reroute jobs.Wake
	loops   sync.WaitGroup // fetchers and writers

	linksMu sync.Mutex
	links   map[laneKey]*link // by broker and level

	mu           sync.Mutex
	ctx          context.Context // of Run; nil before and after, when no goroutine may be started
	parts        map[*Pipeline]struct{}
	source, dest map[int32]string // the brokers' addresses
	far          map[int32]bool   // source brokers a long way off
	fetchers     map[laneKey]*fetcher
	writers      map[laneKey]*writer
}

// NewWorkers returns workers without pipelines.
func NewWorkers(c Config) *Workers {
	ws := &Workers{Config: c, slow: newSlowPool()}
	ws.routes = &routes{
		first: ws, common: ws, ended: make(chan struct{}), reroute: make(jobs.Wake, 1),
		parts: map[*Pipeline]struct{}{}, far: map[int32]bool{}, links: map[laneKey]*link{},
		fetchers: map[laneKey]*fetcher{}, writers: map[laneKey]*writer{},
	}
	return ws
}

// routePause lets one routing serve the thousands of partitions that are added or removed together.
// A routing goes over all of them, so the next one waits for routeEach for every one.
const (
	routePause = 2 * time.Millisecond
	routeEach  = 4 * time.Microsecond
)

// Run drives the pipelines until ctx ends, and returns when every goroutine has.
func (ws *Workers) Run(ctx context.Context) {
	// The slow pool ends last, because it must free what the fetchers and writers have left to it.
	slowCtx, endSlow := context.WithCancel(context.WithoutCancel(ctx))
	var slow sync.WaitGroup
	for range ws.Tuning.SlowWorkers {
		slow.Go(func() { ws.slow.work(slowCtx) })
	}
	if ws == ws.first {
		ws.keepRouting(ctx)
	}
	<-ws.ended
	endSlow()
	slow.Wait()
}

// keepRouting returns when ctx has ended, and the fetchers and writers too.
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
		case <-ws.reroute: // the next routing covers it
		default:
		}
	}
	ws.mu.Lock()
	ws.ctx = nil
	ws.mu.Unlock()
	ws.loops.Wait()
}

// routeSoon takes no lock.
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
	p.sit(writerSeat, nil)
	p.sit(fetcherSeat, nil)
	ws.routeSoon()
}

// SetBrokers hands over the addresses of both clusters' brokers, by node id. Nobody may change the maps afterwards.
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
	} else { // all waves come with the same metadata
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

// Moves counts the changes of all pipelines' ends, also those of the other waves, so that a watcher can tell whether to look again.
func (ws *Workers) Moves() uint64 { return ws.moves.Load() }

// Load returns the number of fetchers, and that of the batches that wait to be re-encoded.
func (ws *Workers) Load() (fetchers, recoding int) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	return len(ws.fetchers), int(ws.slow.busy.Load())
}
