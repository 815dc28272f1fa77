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

// Store is what an engine needs of the ledger ([ledger.View] and
// [ledger.Writer] together).
type Store interface {
	// Partition returns the newest entry as read back from the ledger, or nil.
	Partition(topic string, p int32) *ledger.Partition
	// Put writes r and returns when it has been read back. Its StateEpoch must be one above that of the record it
	// replaces ([ledger.PartitionState.Next]). [ledger.ErrFenced] means that another instance owns the partition now.
	Put(ctx context.Context, r *ledger.PartitionState) error
	// Waiting returns the ids of the instances that have not read the newest record of p ([ledger.MissingAcks]).
	Waiting(p *ledger.Partition, all bool) []string
}

// Tuning are a mirror's settings. Zero values are replaced by defaults, which mirror.Tuning names.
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
	def(&t.FetchMaxBytes, 16<<20)
	def(&t.FetchPartitionMaxBytes, 1<<20)
	def(&t.FetchWaitMax, 500*time.Millisecond)
	def(&t.ProduceMaxBytes, 8<<20)
	def(&t.ProduceTimeout, 30*time.Second)
	def(&t.Lanes, 2)
	def(&t.SpoolMaxBytes, 64<<30)
	def(&t.SlowWorkers, 2)
	def(&t.RetryMin, 100*time.Millisecond)
	def(&t.RetryMax, 300*time.Second)
	def(&t.RetryAttempts, 20)
	def(&t.GoneAfter, 30*time.Second)
	if t.BumpStep != 1 || t.FencingStep != 0 {
		def(&t.FencingStep, epoch.FenceHeadroom)
	}
	def(&t.BumpStep, epoch.BumpStep)
}

// fencingMargin is how close the source's epoch may come to the one shown, before that is raised.
func (t *Tuning) fencingMargin() int32 {
	if t.FencingStep == 0 {
		return 0
	}
	return epoch.FenceMargin
}

func def[T ~int | ~int32 | ~int64](v *T, d T) {
	if *v <= 0 {
		*v = d
	}
}

// Options configures an [Engine]. All fields but the callbacks and Tuning are required.
type Options struct {
	Mirror       string
	Source, Dest *kconn.Dialer
	Store        Store
	Memory       *Memory // one for the process
	Metrics      *Metrics
	Logger       *slog.Logger
	Tuning       Tuning
	// RefreshSource and RefreshDest ask for newer metadata soon; they must not
	// block, and are called often while something is wrong.
	RefreshSource, RefreshDest func()
	// Clusters returns the cluster ids of the destination and the source.
	Clusters func() (self, source string)
	// Unclean reports whether a topic follows unclean leader elections on the source (epoch.SettingULE). The answer may
	// change at any time.
	Unclean func(topic string) bool
	// SplitsTimes reports whether all instances serve merged batches with LogAppendTime. It may be nil.
	SplitsTimes func() bool
	// UnlessLost returns the context for a question to the source, which ends if an operator declares that source lost.
	UnlessLost func(context.Context) (_ context.Context, done func())
	// SourceLedger returns a partition's record in the source's own ledger. It must read that ledger up to an end that
	// is no older than the call.
	SourceLedger func(ctx context.Context, topic string, partition int32) epoch.SourceRecord
	// Unready returns why an idle partition ([Spec]) of a topic can't be started. sure means that waiting won't help.
	// It must not rely on answers of the source from before since. It is nil if the mirror is not configured here.
	Unready func(topic string, since time.Time) (why string, sure bool)
	// EndTxns ends the transactions open in a destination partition. One that stayed open across a cut would hold back
	// read_committed readers (H9).
	EndTxns func(ctx context.Context, topic string, partition int32) error
	// LastGroups syncs a partition's group offsets within these bounds before it becomes STOPPED. It must return in a
	// bounded time, and may be nil.
	// The notes that it returns are stored with the stop.
	LastGroups func(ctx context.Context, k partkey.Key, b groups.Bounds) ([]*ledger.Note, error)
	// Swept reports whether a topic is one of many whose records the source has deleted at once. It may be nil.
	Swept func(ctx context.Context, topic string) (bool, error)
	// Cleaner suspends compaction on the destination. It may be nil.
	Cleaner Cleaner
	// Fenced is called after a partition has ended because another instance owns it. It must not block, so call Remove
	// from another goroutine.
	Fenced func(topic string, partition int32)

	// Beside is an engine with the same clusters and settings, whose connections this one shares. Both must be made before
	// either runs, and they must end together. It may be nil.
	Beside *Engine

	NoteProducers failover.NoteProducers // nil: nothing is noted
	Configs       ConfigKeeper           // nil: the topics are taken as they are
	Spools        pipeline.Spools        // nil: windows stay in memory
	Fill          *FillOptions           // nil: no log is filled
	Journal       Journal                // nil: no partition is protected
	// AbortTxns aborts the listed transactions in a destination partition, and reports whether any was open. Their
	// offsets are physical.
	AbortTxns func(ctx context.Context, k partkey.Key, txns []epoch.Txn) (bool, error)

	farAway    time.Duration // the round trip above which a source broker gets several connections
	spoolAfter time.Duration // timing.SpoolAfter
}

// Engine mirrors partitions of one mirror. Its methods may be called from any
// goroutine, before Run too.
type Engine struct {
	raise   atomic.Int32 // see Outrank
	waiters atomic.Int32 // partitions that pause in waitFor

	Options
	store    wholeStore
	src, dst *conns.Pool
	ends     struct{ src, dst *conns.Ends }
	workers  *pipeline.Workers
	filler   *filler // nil without Options.Fill

	crew   jobs.Crew              // the partitions' goroutines
	active active.Set[*Partition] // quiet.go
	seed   maphash.Seed           // of the audit

	saving sync.Mutex                    // comes before mu
	saved  active.Cursor                 // up to when CheckpointsDue has looked
	due    map[int32]map[*Partition]bool // have changed before that moment, by ledger partition; saving guards it

	mu       sync.Mutex
	ran      bool // Run was called
	parts    map[partkey.Key]*Partition
	topics   map[string]int          // how many of each are in parts
	watched  map[string]int          // how many of each the destination's sessions keep (repair_direct_writes.go)
	counters map[string]*partMetrics // by topic
	source   *Cluster
	dest     *Cluster
}

// New makes an engine without partitions.
func New(o Options) *Engine {
	o.Tuning.defaults()
	def(&o.spoolAfter, timing.SpoolAfter)
	def(&o.farAway, pipeline.FarAway)
	if o.RefreshSource == nil {
		o.RefreshSource = func() {}
	}
	if o.RefreshDest == nil {
		o.RefreshDest = func() {}
	}
	if o.Clusters == nil {
		o.Clusters = func() (string, string) { return "destination", "source" }
	}
	if o.Unclean == nil {
		o.Unclean = func(string) bool { return false }
	}
	if o.UnlessLost == nil {
		o.UnlessLost = func(ctx context.Context) (context.Context, func()) { return ctx, func() {} }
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
	if o.Fenced == nil {
		o.Fenced = func(string, int32) {}
	}
	e := &Engine{
		store:    wholeOf(o.Store),
		Options:  o,
		seed:     maphash.MakeSeed(),
		filler:   newFiller(o.Fill),
		parts:    map[partkey.Key]*Partition{},
		topics:   map[string]int{},
		watched:  map[string]int{},
		counters: map[string]*partMetrics{},
	}
	var beside *pipeline.Workers
	if b := o.Beside; b != nil {
		e.src = b.src.Beside()
		e.dst = b.dst.Beside()
		beside = b.workers
	} else {
		e.src = conns.NewPool(o.Source)
		e.dst = conns.NewPool(o.Dest)
	}
	e.ends.src = conns.NewEnds(e.src)
	e.ends.dst = conns.NewEnds(e.dst)
	e.workers = pipeline.NewWorkers(e.workersConfig())
	if beside != nil {
		e.workers.Join(beside)
	}
	return e
}

func (e *Engine) workersConfig() pipeline.Config {
	t := &e.Tuning
	c := pipeline.Config{
		Mirror: e.Mirror, Source: e.Source, Dest: e.Dest, SourcePool: e.src, DestPool: e.dst, SourceEnds: e.ends.src,
		Spools: e.Spools, Logger: e.Logger, HoldsStart: e.LastGroups != nil,
		RefreshSource: e.RefreshSource, RefreshDest: e.RefreshDest, SyncConfigs: func() {}, Unclean: e.Unclean, SplitsTimes: e.SplitsTimes,
		Decides: func() bool { return e.Journal != nil && e.Journal.Decides() }, Ended: func(k partkey.Key) { e.Journal.Ended(k) },
		Tuning: pipeline.Tuning{
			Acks: t.Acks, FetchMaxBytes: t.FetchMaxBytes, FetchPartitionMaxBytes: t.FetchPartitionMaxBytes,
			ProduceMaxBytes: t.ProduceMaxBytes, Lanes: t.Lanes, SlowWorkers: t.SlowWorkers,
			FetchWaitMax: t.FetchWaitMax, ProduceTimeout: t.ProduceTimeout, FarAway: e.farAway, SpoolAfter: e.spoolAfter,
			SpoolMaxBytes: t.SpoolMaxBytes, KeepBatches: t.KeepBatches, NoNewHeaders: e.Fill != nil && e.Fill.Source != nil,
		},
	}
	if e.Configs != nil {
		c.SyncConfigs = e.Configs.SyncSoon
	}
	// An engine that never gets a partition may do without these two.
	if e.Memory != nil {
		c.Memory = &e.Memory.held
	}
	if e.Metrics != nil {
		c.Metrics = e.Metrics.workers(e.Mirror)
	}
	return c
}

// Run runs everything until ctx ends, and returns when every goroutine has.
// Partitions are not released by it: Remove them first for a clean hand-over.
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
	e.crew.Run(ctx)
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

// Spec names a partition to mirror. Its ledger record must exist.
type Spec struct {
	Topic     string
	Partition int32
	Compacted bool // the destination topic's cleanup.policy contains compact, so its cleaner could prefer dead records (H1)
	// KeepsTombs is the source topic's delete.retention.ms, or 0 if that is not known. A mirror that lags for longer
	// may miss tombstones (M26).
	KeepsTombs time.Duration
	// Idle means that the mirror doesn't select the topic now. The partition can be stopped and is then watched, but it
	// copies nothing and can't leave STOPPED.
	Idle bool
}

// Add starts a partition from what the ledger says of it. The ledger partition
// must have been acquired.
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
	p.setSource(e.source.Leader(s.Topic, s.Partition), e.source.Sure(s.Topic))
	d := e.dest.Leader(s.Topic, s.Partition)
	p.setDest(d)
	if !d.Known { // its topic is new
		e.RefreshDest()
	}
	p.wake.Wake()
	return p
}

// Remove ends a partition. It waits for the write in flight until ctx ends, and returns the last checkpoint for the
// caller to write. The checkpoint says Released only if nothing was left in flight (M20). ok is false if there is no
// checkpoint to write.
func (e *Engine) Remove(ctx context.Context, topic string, partition int32) (cp ledger.Checkpoint, ok bool) {
	e.mu.Lock()
	k := partkey.Of(topic, partition)
	p := e.parts[k]
	if p == nil {
		e.mu.Unlock()
		return cp, false
	}
	delete(e.parts, k)
	count(e.topics, topic, -1)
	if e.topics[topic] == 0 {
		delete(e.counters, topic)
	}
	p.member.Remove()
	e.mu.Unlock()
	clean := p.quiesce(ctx)
	p.wake.End()
	p.pipe.HandOver(ctx)
	cp, ok = p.checkpoint(true, clean)
	p.shutdown()
	return cp, ok
}

// count changes a number in a map that holds no zeros.
func count(m map[string]int, key string, by int) {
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

// Poke makes all partitions check the ledger for new commands.
func (e *Engine) Poke() {
	for _, p := range e.All() {
		p.Poke()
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

// SetSource hands over newer metadata of the source.
func (e *Engine) SetSource(c *Cluster) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.follow(&e.source, c, func(p *Partition, l conns.Leader) { p.setSource(l, true) })
}

// SetDest hands over newer metadata of the destination. A new leader epoch
// makes the partition re-read its tail and open a new generation (F4b), so it
// should be polled every few seconds.
func (e *Engine) SetDest(c *Cluster) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.follow(&e.dest, c, (*Partition).setDest)
}

// SourcePool returns the connections for occasional requests to the source's brokers.
func (e *Engine) SourcePool() *conns.Pool { return e.src }

// DestPool returns the connections for occasional requests to the destination's brokers.
func (e *Engine) DestPool() *conns.Pool { return e.dst }

// Workers returns the fetchers and writers, which know their traffic and have its limit.
func (e *Engine) Workers() *pipeline.Workers { return e.workers }
