package engine

import (
	"context"
	"errors"
	"hash/maphash"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/timing"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// Store is the interface through which an engine reads and writes its partitions' states in the ledger. It combines methods of
// [ledger.View] and [ledger.Writer].
type Store interface {
	// Partition returns the partition's newest entry that this instance has read from the ledger, or nil.
	Partition(topic string, p int32) *ledger.Partition
	// Put writes r to the ledger, and returns after this instance has read r back. r.StateEpoch must be one higher than in the entry that r
	// replaces ([ledger.PartitionState.Next]). [ledger.ErrFenced] means that another instance owns the partition now.
	Put(ctx context.Context, r *ledger.PartitionState) error
	// Waiting returns the ids of the instances that have not yet read p's newest state from the ledger ([ledger.MissingAcks]).
	Waiting(p *ledger.Partition, all bool) []string
}

// Tuning holds the settings with which a mirror fetches, produces and retries, such as size limits and timeouts. Zero values are replaced
// by defaults. mirror.Tuning documents the fields and their defaults.
type Tuning struct {
	Acks                   int16
	FetchMaxBytes          int32
	FetchPartitionMaxBytes int32
	FetchWaitMax           time.Duration
	ProduceMaxBytes        int
	ProduceTimeout         time.Duration
	Lanes                  int
	SlowWorkers            int
	RetryMin, RetryMax     time.Duration
	RetryAttempts          int
	GoneAfter              time.Duration
	FencingStep            int32
	BumpStep               int32
	KeepBatches            bool
	SpoolMaxBytes          int64
	Fronted                bool
}

func (t *Tuning) defaults() {
	if t.Acks == 0 {
		t.Acks = -1
	}
	setDefault(&t.FetchMaxBytes, 16<<20)
	setDefault(&t.FetchPartitionMaxBytes, 1<<20)
	setDefault(&t.FetchWaitMax, 500*time.Millisecond)
	setDefault(&t.ProduceMaxBytes, 8<<20)
	setDefault(&t.ProduceTimeout, 30*time.Second)
	setDefault(&t.Lanes, 2)
	setDefault(&t.SpoolMaxBytes, 64<<30)
	setDefault(&t.SlowWorkers, 2)
	setDefault(&t.RetryMin, 100*time.Millisecond)
	setDefault(&t.RetryMax, 300*time.Second)
	setDefault(&t.RetryAttempts, 20)
	setDefault(&t.GoneAfter, 30*time.Second)
	if t.BumpStep != 1 || t.FencingStep != 0 {
		setDefault(&t.FencingStep, epoch.FenceHeadroom)
	}
	setDefault(&t.BumpStep, epoch.BumpStep)
}

// fencingMargin returns the minimum distance between the source's leader epoch and the leader epoch that clients see. If the source's epoch
// comes closer, the epoch that clients see is raised.
func (t *Tuning) fencingMargin() int32 {
	if t.FencingStep == 0 {
		return 0
	}
	return epoch.FenceMargin
}

func setDefault[T ~int | ~int32 | ~int64](v *T, d T) {
	if *v <= 0 {
		*v = d
	}
}

// Options holds the settings, dependencies and callbacks with which [New] creates the [Engine] of one mirror. The callbacks and Tuning are
// optional. Every other field is required unless its comment allows nil.
type Options struct {
	Mirror       string
	Source, Dest *kconn.Dialer
	Store        Store
	Memory       *Memory // shared by all engines of the process
	Metrics      *Metrics
	Logger       *slog.Logger
	Tuning       Tuning
	// RefreshSource and RefreshDest request newer metadata of a cluster. They must not block, and are called often while errors occur.
	RefreshSource, RefreshDest func()
	// Clusters returns the cluster ids of the destination and the source.
	Clusters func() (self, source string)
	// FollowsUnclean reports whether a topic's copy may be truncated after an unclean leader election on the source (epoch.SettingULE). The
	// result may change at any time.
	FollowsUnclean func(topic string) bool
	// SplitsTimes reports whether the mirror may merge batches that have LogAppendTime. That requires that every instance can restore each
	// record's own timestamp when it serves a merged batch. SplitsTimes may be nil.
	SplitsTimes func() bool
	// HidesDeleted is true if topics.undo_for is set, so that the mirror follows the deletion of a topic by itself.
	HidesDeleted bool
	// SourceLacks asks the source whether it has deleted the topic with the given id. It returns false if that is not known, and may be nil.
	SourceLacks func(ctx context.Context, topic string, id ledger.ID) bool
	// SourceContext returns the context for a request to the source. The context is cancelled if an operator declares the source lost.
	SourceContext func(context.Context) (_ context.Context, done func())
	// SourceLedger returns a partition's state in the source cluster's ledger. The result must include everything that was written to that
	// ledger before the call.
	SourceLedger func(ctx context.Context, topic string, partition int32) epoch.SourceRecord
	// WhyNotReady is called when a failback is requested for a topic that the mirror doesn't select now ([Spec].Idle). It returns the
	// reason why the topic isn't mirrored. sure means that waiting won't help. The function must ignore responses from the source that are
	// older than the given time. WhyNotReady is nil if this instance's configuration lacks the mirror.
	WhyNotReady func(topic string, since time.Time) (why string, sure bool)
	// EndTxns ends the transactions that are open in a destination partition. A transaction that stayed open across a truncation would
	// block read_committed consumers (H9).
	EndTxns func(ctx context.Context, topic string, partition int32) error
	// FinalGroupSync copies the groups' offsets for a partition one last time, before the partition becomes STOPPED. b describes the copy's
	// range of offsets. The returned ledger notes are written together with the state STOPPED. The function must return in a bounded time,
	// and may be nil.
	FinalGroupSync func(ctx context.Context, k partkey.Key, b groups.Bounds) ([]*ledger.Note, error)
	// KeepIfEmptied is called before the log start of the partition r moves up to below, and so hides most of the copy's records. If the
	// source has deleted the records of many topics at once, it stores in the ledger that the copy keeps them. It may be nil.
	KeepIfEmptied func(ctx context.Context, r *ledger.PartitionState, below int64) error
	// DeletesOnPurpose reports whether a client or an application deletes a topic's records on the source. It may be nil.
	DeletesOnPurpose func(topic string) bool
	// Cleaner suspends compaction on the destination. It may be nil.
	Cleaner Cleaner
	// OnFenced is called after a partition has ended because another instance owns it. OnFenced must not block, so it must call Remove on
	// another goroutine.
	OnFenced func(topic string, partition int32)

	// ShareWith is another engine, with the same clusters and settings, whose connections this engine shares. Both engines must be created
	// before either runs, and must end together. ShareWith may be nil.
	ShareWith *Engine

	// NoteProducers builds the ledger entry with which the source's producers can continue after a failover. If it is nil, no such entry is
	// written.
	NoteProducers failover.ProducersNoteFunc
	Configs       ConfigSyncer    // if nil, the topics' configs are not checked
	Spools        pipeline.Spools // if nil, records behind open transactions stay in memory
	Fill          *FillOptions    // if nil, no log is filled
	Journal       Journal         // if nil, zero_loss protects no partition
	// AbortTxns aborts the listed transactions in a destination partition, and reports whether any of them was open. The offsets in txns
	// are the broker's offsets.
	AbortTxns func(ctx context.Context, k partkey.Key, txns []epoch.Txn) (bool, error)

	distantRTT time.Duration // distantRTT is the round-trip time above which the engine opens several connections to a source broker.
	spoolAfter time.Duration // defaults to timing.SpoolAfter

	manySpans         int           // defaults to the constant of that name
	calmBeforeRebuild time.Duration // defaults to the constant of that name
}

// Engine runs those partitions of one mirror that are assigned to this instance. It copies their records, and performs their failovers and
// failbacks. Its methods may be called from any goroutine, even before Run.
type Engine struct {
	frontEpochRaise atomic.Int32 // what a front adds to the source's leader epochs; see SetFrontEpochRaise
	waiters         atomic.Int32 // number of partitions that are sleeping in waitFor

	Options
	store    extendedStore
	src, dst *conns.Pool
	ends     struct{ src, dst *conns.OffsetLookups }
	workers  *pipeline.Workers
	fills    *fillScheduler // nil without Options.Fill

	runner jobs.Runner            // runs the partitions' goroutines
	active active.Set[*Partition] // tracks which partitions have work (activity.go)
	seed   maphash.Seed           // for the hashes that Audit compares

	saving sync.Mutex    // guards saved and due; must be locked before mu
	saved  active.Cursor // saved marks how far CheckpointsDue has read the list of changed partitions.
	// due holds the partitions whose progress may have to be written to the ledger. CheckpointsDue adds them, and CheckpointsIn removes
	// them. The key is the number of the ledger partition that stores their progress.
	due map[int32]map[*Partition]bool

	mu     sync.Mutex
	ran    bool // Run was called
	parts  map[partkey.Key]*Partition
	topics map[string]int // number of partitions in parts, by topic
	// watched counts, by topic, the partitions that are in a fetch session of WatchDirect (repair_direct_writes.go).
	watched  map[string]int
	counters map[string]*topicMetrics // by topic
	source   *Cluster
	dest     *Cluster
}

// New makes an engine without partitions.
func New(o Options) *Engine {
	o.Tuning.defaults()
	setDefault(&o.spoolAfter, timing.SpoolAfter)
	setDefault(&o.manySpans, manySpans)
	setDefault(&o.calmBeforeRebuild, calmBeforeRebuild)
	setDefault(&o.distantRTT, pipeline.FarAway)
	if o.RefreshSource == nil {
		o.RefreshSource = func() {}
	}
	if o.RefreshDest == nil {
		o.RefreshDest = func() {}
	}
	if o.Clusters == nil {
		o.Clusters = func() (string, string) { return "destination", "source" }
	}
	if o.FollowsUnclean == nil {
		o.FollowsUnclean = func(string) bool { return false }
	}
	if o.SourceContext == nil {
		o.SourceContext = func(ctx context.Context) (context.Context, func()) { return ctx, func() {} }
	}
	if o.SourceLedger == nil {
		o.SourceLedger = func(context.Context, string, int32) epoch.SourceRecord {
			return epoch.SourceRecord{Reading: epoch.Absent}
		}
	}
	if o.EndTxns == nil {
		o.EndTxns = func(context.Context, string, int32) error { return nil }
	}
	if o.AbortTxns == nil {
		o.AbortTxns = func(context.Context, partkey.Key, []epoch.Txn) (bool, error) { return false, nil }
	}
	if o.Cleaner == nil {
		o.Cleaner = noCleaner{}
	}
	if o.OnFenced == nil {
		o.OnFenced = func(string, int32) {}
	}
	e := &Engine{
		store:    extendStore(o.Store),
		Options:  o,
		seed:     maphash.MakeSeed(),
		fills:    newFillScheduler(o.Fill),
		parts:    map[partkey.Key]*Partition{},
		topics:   map[string]int{},
		watched:  map[string]int{},
		counters: map[string]*topicMetrics{},
	}
	var sharedWorkers *pipeline.Workers
	if b := o.ShareWith; b != nil {
		e.src = b.src.WithOwnLimit()
		e.dst = b.dst.WithOwnLimit()
		sharedWorkers = b.workers
	} else {
		e.src = conns.NewPool(o.Source)
		e.dst = conns.NewPool(o.Dest)
	}
	e.ends.src = conns.NewOffsetLookups(e.src)
	e.ends.dst = conns.NewOffsetLookups(e.dst)
	e.workers = pipeline.NewWorkers(e.workersConfig())
	if sharedWorkers != nil {
		e.workers.Join(sharedWorkers)
	}
	return e
}

func (e *Engine) workersConfig() pipeline.Config {
	t := &e.Tuning
	c := pipeline.Config{
		Mirror:        e.Mirror,
		Source:        e.Source,
		Dest:          e.Dest,
		SourcePool:    e.src,
		DestPool:      e.dst,
		SourceEnds:    e.ends.src,
		Spools:        e.Spools,
		Logger:        e.Logger,
		DelaysStart:   e.FinalGroupSync != nil,
		RefreshSource: e.RefreshSource,
		RefreshDest:   e.RefreshDest,
		SyncConfigs:   func() {},
		Unclean:       e.FollowsUnclean,
		SplitsTimes:   e.SplitsTimes,
		TxnsNeedRelease: func() bool {
			return e.Journal != nil && e.Journal.Decides()
		},
		OnTxnsEnded: func(k partkey.Key) { e.Journal.Ended(k) },
		Tuning: pipeline.Tuning{
			Acks: t.Acks, FetchMaxBytes: t.FetchMaxBytes, FetchPartitionMaxBytes: t.FetchPartitionMaxBytes,
			ProduceMaxBytes: t.ProduceMaxBytes, Lanes: t.Lanes, SlowWorkers: t.SlowWorkers,
			FetchWaitMax: t.FetchWaitMax, ProduceTimeout: t.ProduceTimeout, FarAway: e.distantRTT, SpoolAfter: e.spoolAfter,
			SpoolMaxBytes: t.SpoolMaxBytes, KeepBatches: t.KeepBatches, NoNewHeaders: e.Fill != nil && e.Fill.Source != nil,
		},
	}
	if e.Configs != nil {
		c.SyncConfigs = e.Configs.SyncSoon
	}
	// Memory and Metrics may be nil in an engine that never gets a partition.
	if e.Memory != nil {
		c.Memory = &e.Memory.pools
	}
	if e.Metrics != nil {
		c.Metrics = e.Metrics.workers(e.Mirror)
	}
	return c
}

// Run runs the partitions and the workers until ctx ends, and returns after all their goroutines have ended. Run doesn't release the
// partitions. To hand them over cleanly to another instance, call Remove first.
func (e *Engine) Run(ctx context.Context) error {
	e.mu.Lock()
	twice := e.ran
	e.ran = true
	e.mu.Unlock()
	if twice {
		return errors.New("mirror: Engine.Run called twice")
	}
	var workers sync.WaitGroup
	workers.Go(func() { e.workers.Run(ctx) })
	e.runner.Run(ctx)
	workers.Wait()
	e.src.Close()
	e.dst.Close()
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, p := range e.parts {
		p.shutdown()
	}
	return nil
}

// Spec describes a partition that [Engine.Add] is to run: its topic and number, and the topic's settings that affect mirroring. The ledger
// must already have an entry for the partition.
type Spec struct {
	Topic     string
	Partition int32
	// Compacted says that the destination topic's cleanup.policy contains compact. The log cleaner could then keep hidden records in place
	// of visible ones (H1).
	Compacted bool
	// KeepsTombs is the source topic's delete.retention.ms, or 0 if that is not known. A mirror that lags for longer
	// may miss tombstones (M26).
	KeepsTombs time.Duration
	// Idle means that the mirror's configuration doesn't select the topic now. The partition copies nothing, and can't fail back. It can
	// still fail over. Once it is STOPPED, its log is checked for lost records after each leader election, as usual.
	Idle bool
}

// Add starts running a partition, in the state that the ledger has for it. This instance must already own the ledger partition in which
// that state is stored.
func (e *Engine) Add(s Spec) *Partition {
	e.mu.Lock()
	defer e.mu.Unlock()
	k := partkey.Of(s.Topic, s.Partition)
	if p := e.parts[k]; p != nil {
		return p
	}
	p := newPartition(e, s)
	e.parts[k] = p
	e.topics[s.Topic]++
	p.setSource(e.source.Leader(s.Topic, s.Partition), e.source.Covers(s.Topic))
	d := e.dest.Leader(s.Topic, s.Partition)
	p.setDest(d)
	if !d.Known { // the topic is newer than the metadata
		e.RefreshDest()
	}
	p.task.Wake()
	return p
}

// Remove ends the work on a partition. It waits for the write in flight until ctx ends. It returns the partition's last checkpoint, which
// the caller must write to the ledger. The checkpoint's field Released is set only if no write remains in flight (M20). ok is false if
// there is no checkpoint to write.
func (e *Engine) Remove(ctx context.Context, topic string, partition int32) (cp ledger.Checkpoint, ok bool) {
	e.mu.Lock()
	k := partkey.Of(topic, partition)
	p := e.parts[k]
	if p == nil {
		e.mu.Unlock()
		return cp, false
	}
	delete(e.parts, k)
	addCount(e.topics, topic, -1)
	if e.topics[topic] == 0 {
		e.counters[topic].release()
		delete(e.counters, topic)
	}
	p.activity.Remove()
	e.mu.Unlock()
	clean := p.quiesce(ctx)
	p.task.End()
	p.pipe.HandOver(ctx)
	cp, ok = p.checkpoint(true, clean)
	p.shutdown()
	return cp, ok
}

// addCount adds by to m[key], and deletes the key if the sum is zero.
func addCount(m map[string]int, key string, by int) {
	m[key] += by
	if m[key] == 0 {
		delete(m, key)
	}
}

// Partition returns a running partition, or nil.
func (e *Engine) Partition(topic string, partition int32) *Partition {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.parts[partkey.Of(topic, partition)]
}

// CheckLedger makes all partitions check the ledger for new commands.
func (e *Engine) CheckLedger() {
	for _, p := range e.All() {
		p.CheckLedger()
	}
}

// All returns the partitions, in no order.
func (e *Engine) All() []*Partition {
	e.mu.Lock()
	defer e.mu.Unlock()
	ps := make([]*Partition, 0, len(e.parts))
	for _, p := range e.parts {
		ps = append(ps, p)
	}
	return ps
}

// SetSource gives the engine newer metadata of the source.
func (e *Engine) SetSource(c *Cluster) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.applyMetadata(&e.source, c, func(p *Partition, l conns.Leader) { p.setSource(l, true) })
}

// SetDest gives the engine newer metadata of the destination. The caller should poll the metadata every few seconds, because partitions
// must notice a new leader epoch. After such a change, a partition reads the end of its log again, and makes sure that its delayed writes
// stay hidden from clients (F4b).
func (e *Engine) SetDest(c *Cluster) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.applyMetadata(&e.dest, c, (*Partition).setDest)
	if e.Metrics != nil && c != nil {
		e.Metrics.destBrokers.Store(new(c.Brokers))
	}
}

// SourcePool returns the connections for occasional requests to the source's brokers.
func (e *Engine) SourcePool() *conns.Pool { return e.src }

// DestPool returns the connections for occasional requests to the destination's brokers.
func (e *Engine) DestPool() *conns.Pool { return e.dst }

// Workers returns the engine's fetchers and writers, which measure the mirror's traffic and enforce its rate limit.
func (e *Engine) Workers() *pipeline.Workers { return e.workers }
