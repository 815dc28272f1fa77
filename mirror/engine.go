package mirror

import (
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// This file offers an engine to programs that run one without a [Manager]. Its types are declared here, not aliased,
// because programs know them by this package's name. The Manager itself uses internal/engine directly.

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

// Cleaner lets a partition suspend compaction of its destination topic.
type Cleaner interface {
	// Was returns the topic's own values of the configs that Hold changes, as they
	// were before any partition's Hold; "" means not set. A nil map means that
	// compaction can't be suspended.
	Was(ctx context.Context, topic string) (map[string]string, error)
	// Hold suspends compaction. It succeeds only if every broker has the new configs.
	Hold(ctx context.Context, topic string) error
	// Release restores the configs. It does nothing and returns false while another
	// partition of the topic still needs the hold.
	Release(ctx context.Context, topic string, partition int32, was map[string]string) (bool, error)
}

// EngineOptions configures an [Engine]. All fields but the callbacks and Tuning are required.
type EngineOptions struct {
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
	LastGroups func(ctx context.Context, k partKey, b groupBounds) error
	// Cleaner suspends compaction on the destination. It may be nil.
	Cleaner Cleaner
	// Fenced is called after a partition has ended because another instance owns it. It must not block, so call Remove
	// from another goroutine.
	Fenced func(topic string, partition int32)
}

// groupBounds and partKey keep internal types out of [EngineOptions].
type (
	groupBounds struct{ final groups.Bounds }
	partKey     struct{ partkey.Key }
)

// Engine mirrors partitions of one mirror. Its methods may be called from any goroutine, before Run too.
type Engine struct {
	EngineOptions // as NewEngine has applied them, with their defaults; for reading only
	engine        *engine.Engine
}

// NewEngine makes an engine without partitions.
func NewEngine(o EngineOptions) *Engine {
	inner := engine.Options{
		Mirror: o.Mirror, Source: o.Source, Dest: o.Dest, Store: o.Store, Logger: o.Logger,
		Memory: (*engine.Memory)(o.Memory), Metrics: (*engine.Metrics)(o.Metrics), Tuning: engine.Tuning(o.Tuning),
		RefreshSource: o.RefreshSource, RefreshDest: o.RefreshDest, Clusters: o.Clusters, FollowsUnclean: o.Unclean,
		SourceLedger: o.SourceLedger, WhyNotReady: o.Unready, EndTxns: o.EndTxns, Cleaner: o.Cleaner, OnFenced: o.Fenced,
	}
	if last := o.LastGroups; last != nil {
		inner.FinalGroupSync = func(ctx context.Context, k partkey.Key, b groups.Bounds) ([]*ledger.Note, error) {
			return nil, last(ctx, partKey{k}, groupBounds{b})
		}
	}
	e := engine.New(inner)
	o.Tuning = Tuning(e.Tuning)
	o.RefreshSource = e.RefreshSource
	o.RefreshDest = e.RefreshDest
	o.Clusters = e.Clusters
	o.Unclean = e.FollowsUnclean
	o.SourceLedger = e.SourceLedger
	o.EndTxns = e.EndTxns
	o.Cleaner = e.Cleaner
	o.Fenced = e.OnFenced
	return &Engine{EngineOptions: o, engine: e}
}

// Run runs everything until ctx ends, and returns when every goroutine has.
// Partitions are not released by it: Remove them first for a clean hand-over.
func (e *Engine) Run(ctx context.Context) error { return e.engine.Run(ctx) }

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
func (e *Engine) Add(s Spec) *Partition { return (*Partition)(e.engine.Add(engine.Spec(s))) }

// Remove ends a partition. It waits for the write in flight until ctx ends, and returns the last checkpoint for the
// caller to write. The checkpoint says Released only if nothing was left in flight (M20). ok is false if there is no
// checkpoint to write.
func (e *Engine) Remove(ctx context.Context, topic string, partition int32) (cp ledger.Checkpoint, ok bool) {
	return e.engine.Remove(ctx, topic, partition)
}

// Partition returns a running partition, or nil.
func (e *Engine) Partition(topic string, partition int32) *Partition {
	return (*Partition)(e.engine.Partition(topic, partition))
}

// Poke makes all partitions check the ledger for new commands.
func (e *Engine) Poke() { e.engine.CheckLedger() }

// Checkpoints returns the checkpoints that have changed since the last call. The caller must write them at least every
// 10 s, because only a checkpoint tells the position once retention has emptied the log (M22).
func (e *Engine) Checkpoints() []ledger.Checkpoint { return e.engine.Checkpoints() }

// SetSource hands over newer metadata of the source.
func (e *Engine) SetSource(c *Cluster) { e.engine.SetSource(c.forEngine()) }

// SetDest hands over newer metadata of the destination. A new leader epoch
// makes the partition re-read its tail and open a new generation (F4b), so it
// should be polled every few seconds.
func (e *Engine) SetDest(c *Cluster) { e.engine.SetDest(c.forEngine()) }

// Cluster is a snapshot of a cluster's metadata. It is not changed after it
// was handed over.
type Cluster struct {
	Brokers map[int32]string // node id -> host:port
	Topics  map[string]*TopicMeta
	// Unsure holds the topics for which the cluster returned an error. Their previous
	// metadata stays in use.
	Unsure map[string]error
}

// TopicMeta is one topic of a Cluster. ID is zero when the cluster has no
// topic ids.
type TopicMeta struct {
	ID         ledger.ID
	Partitions []PartitionMeta // by partition
}

// PartitionMeta is a partition's leader and its epoch. Each is -1 if unknown.
type PartitionMeta struct {
	Leader int32
	Epoch  int32
}

func (c *Cluster) forEngine() *engine.Cluster {
	if c == nil {
		return nil
	}
	out := &engine.Cluster{Brokers: c.Brokers, Topics: make(map[string]*engine.TopicMeta, len(c.Topics)), TopicErrors: c.Unsure}
	for name, t := range c.Topics {
		if t == nil {
			continue
		}
		parts := make([]engine.PartitionMeta, len(t.Partitions))
		for i, p := range t.Partitions {
			parts[i] = engine.PartitionMeta(p)
		}
		out.Topics[name] = &engine.TopicMeta{ID: t.ID, Partitions: parts}
	}
	return out
}

// Partition is one mirrored partition.
type Partition engine.Partition

// Status is a snapshot for describe.
func (p *Partition) Status() Status { return Status((*engine.Partition)(p).Status()) }

// Lag is how far a partition is behind its source.
type Lag struct {
	Offsets int64         // source offsets up to its last stable offset
	Bytes   int64         // estimated by the mean size so far
	Time    time.Duration // since it had caught up last
	// Unknown reports that the source has not told its end lately. Offsets and
	// Bytes are then only what was known before.
	Unknown bool
}

// Lag is zero when the partition has caught up, or isn't to be mirrored now
// (STOPPED). While nothing can be fetched its time grows.
func (p *Partition) Lag() Lag { return Lag((*engine.Partition)(p).Lag()) }

// Memory bounds the source data that a process holds (limits.mirror_memory). All engines share one.
type Memory engine.Memory

// NewMemory allows limit bytes; a single answer may be larger, and is then
// let in alone.
func NewMemory(limit int64) *Memory { return (*Memory)(engine.NewMemory(limit)) }

// Used returns the number of bytes held now.
func (m *Memory) Used() int64 { return (*engine.Memory)(m).Used() }

// Metrics are the mirror's Prometheus collectors, one set for a process.
type Metrics engine.Metrics

// NewMetrics makes the collectors and registers them, if there is a registerer.
func NewMetrics(reg prometheus.Registerer) *Metrics { return (*Metrics)(engine.NewMetrics(reg)) }
