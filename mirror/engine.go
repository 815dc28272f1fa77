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

// This file exports [Engine], which copies the partitions of one mirror, for programs that don't use a [Manager]. The Manager itself uses
// internal/engine directly. The types are declared here instead of being aliases, so that their full names contain this public package and
// not the internal one.

// Store is the interface through which an [Engine] reads and writes the partitions' states in the ledger. It combines methods of
// [ledger.View] and [ledger.Writer].
type Store interface {
	// Partition returns a partition's newest entry as read back from the ledger, or nil.
	Partition(topic string, p int32) *ledger.Partition
	// Put writes r, and returns when r has been read back from the ledger. The StateEpoch of r must be one above that of the state that r
	// replaces ([ledger.PartitionState.Next]). [ledger.ErrFenced] means that another instance owns the partition now.
	Put(ctx context.Context, r *ledger.PartitionState) error
	// Waiting returns the ids of the instances that have not yet read the newest state of p from the ledger ([ledger.MissingAcks]).
	Waiting(p *ledger.Partition, all bool) []string
}

// Cleaner suspends and resumes log compaction for a topic on the destination, by changing the topic's configs. A mirrored partition uses it
// while compaction could remove records that clients must see.
type Cleaner interface {
	// Was returns the topic's original values of the configs that Hold changes, so that Release can restore them. The value "" means that
	// the config was not set. A nil map means that compaction can't be suspended.
	Was(ctx context.Context, topic string) (map[string]string, error)
	// Hold suspends compaction. It succeeds only if every broker has the new configs.
	Hold(ctx context.Context, topic string) error
	// Release restores the configs. It does nothing and returns false while another partition of the topic still needs compaction to be
	// suspended.
	Release(ctx context.Context, topic string, partition int32, was map[string]string) (bool, error)
}

// EngineOptions configures an [Engine]. All fields but the callbacks and Tuning are required.
type EngineOptions struct {
	Mirror       string
	Source, Dest *kconn.Dialer
	Store        Store
	Memory       *Memory // shared by all engines of the process
	Metrics      *Metrics
	Logger       *slog.Logger
	Tuning       Tuning
	// RefreshSource and RefreshDest request newer metadata soon. They must not block, and are called often while something is wrong.
	RefreshSource, RefreshDest func()
	// Clusters returns the cluster ids of the destination and the source.
	Clusters func() (self, source string)
	// Unclean reports whether a topic's copy is truncated when the source loses records in an unclean leader election (epoch.SettingULE).
	// The result may change at any time.
	Unclean func(topic string) bool
	// SourceLedger returns a partition's state in the source's own ledger. The result must reflect everything that was written to that
	// ledger before the call.
	SourceLedger func(ctx context.Context, topic string, partition int32) epoch.SourceRecord
	// Unready returns why a topic can't fail back. It is called for partitions that the mirror doesn't select at present ([Spec].Idle).
	// sure is true if waiting won't help. Unready must ignore responses of the source that are older than its time argument. The field is
	// nil if this instance's configuration lacks the mirror.
	Unready func(topic string, since time.Time) (why string, sure bool)
	// EndTxns ends the open transactions in a partition of the destination. A transaction that stayed open across a truncation would block
	// read_committed consumers (H9).
	EndTxns func(ctx context.Context, topic string, partition int32) error
	// LastGroups syncs the groups' offsets of a partition one last time before the partition becomes STOPPED, and keeps the offsets within
	// the bounds b. It must return in a bounded time, and may be nil.
	LastGroups func(ctx context.Context, k partKey, b groupBounds) error
	// Cleaner suspends compaction on the destination. It may be nil.
	Cleaner Cleaner
	// Fenced is called after the engine has ended a partition because another instance owns it. Fenced must not block, so it must call
	// Remove on another goroutine.
	Fenced func(topic string, partition int32)
}

// groupBounds and partKey wrap internal types, so that the public [EngineOptions] doesn't expose them.
type (
	// groupBounds holds the limits within which the committed offsets of consumer groups must lie in one partition of the copy.
	groupBounds struct{ final groups.Bounds }
	// partKey identifies a partition by its topic and its number.
	partKey struct{ partkey.Key }
)

// Engine copies the partitions of one mirror from the source to the destination, and carries out their failovers and failbacks. Its methods
// may be called from any goroutine, even before Run.
type Engine struct {
	EngineOptions // the options with their defaults filled in by NewEngine; read-only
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

// Run runs the engine until ctx ends, and returns when all of the engine's goroutines have ended. Run doesn't release the partitions. To
// hand them over cleanly to another instance, call Remove first.
func (e *Engine) Run(ctx context.Context) error { return e.engine.Run(ctx) }

// Spec describes a partition that an [Engine] is to mirror. The partition's state must already exist in the ledger.
type Spec struct {
	Topic     string
	Partition int32
	// Compacted is true if the destination topic's cleanup.policy contains compact. Compaction could remove a visible record in favour of a
	// later hidden record with the same key. So the engine writes such visible records again, after the hidden ones (H1).
	Compacted bool
	// KeepsTombs is the source topic's delete.retention.ms, or 0 if that is not known. A mirror that lags for longer
	// may miss tombstones (M26).
	KeepsTombs time.Duration
	// Idle means that the mirror doesn't select the topic now. An idle partition can fail over, and its log is then monitored. But it
	// copies nothing, and can't leave the state STOPPED.
	Idle bool
}

// Add begins to run a partition from its state in the ledger. The instance must have acquired the ledger partition that holds that state.
func (e *Engine) Add(s Spec) *Partition { return (*Partition)(e.engine.Add(engine.Spec(s))) }

// Remove makes the engine stop mirroring a partition. It waits for the write in flight until ctx ends. It returns the partition's last
// mirroring position as a checkpoint, which the caller must write to the ledger. ok is false if there is no checkpoint to write.
//
// cp.Released is set only if no write was left in flight (M20). It tells the next instance that no delayed write can still land in the log.
func (e *Engine) Remove(ctx context.Context, topic string, partition int32) (cp ledger.Checkpoint, ok bool) {
	return e.engine.Remove(ctx, topic, partition)
}

// Partition returns a running partition, or nil.
func (e *Engine) Partition(topic string, partition int32) *Partition {
	return (*Partition)(e.engine.Partition(topic, partition))
}

// Poke makes all partitions check the ledger for new commands.
func (e *Engine) Poke() { e.engine.CheckLedger() }

// Checkpoints returns the partitions' mirroring positions (checkpoints) that have changed since the last call. The caller must write them
// to the ledger at least every 10 s. Once retention has emptied a log, only the checkpoint shows the position (M22).
func (e *Engine) Checkpoints() []ledger.Checkpoint { return e.engine.Checkpoints() }

// SetSource gives the engine newer metadata of the source.
func (e *Engine) SetSource(c *Cluster) { e.engine.SetSource(c.forEngine()) }

// SetDest gives the engine newer metadata of the destination. The caller should poll that metadata every few seconds, because a new leader
// may have lost the end of a log (F4b). When a partition has a new leader epoch, the engine reads the end of its log again, and resumes
// copying from there.
func (e *Engine) SetDest(c *Cluster) { e.engine.SetDest(c.forEngine()) }

// Cluster is a snapshot of a Kafka cluster's metadata, in which an [Engine] finds brokers and partition leaders. It must not be changed
// after it has been passed to the Engine.
type Cluster struct {
	Brokers map[int32]string // node id -> host:port
	Topics  map[string]*TopicMeta
	// Unsure holds the topics for which the cluster returned an error. Their previous
	// metadata stays in use.
	Unsure map[string]error
}

// TopicMeta is the metadata of one topic in a [Cluster]: the topic's id and its partitions' leaders. ID is zero if the cluster has no topic
// ids.
type TopicMeta struct {
	ID         ledger.ID
	Partitions []PartitionMeta // indexed by partition number
}

// PartitionMeta is the metadata of one partition: its leader's broker id and its leader epoch. Each is -1 if unknown.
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

// Partition is a handle to one partition that an [Engine] mirrors. It reports the partition's status and lag.
type Partition engine.Partition

// Status returns a snapshot of the partition's state for `lockstep describe`.
func (p *Partition) Status() Status { return Status((*engine.Partition)(p).Status()) }

// Lag is how far the copy of a partition is behind its source, in offsets, bytes and time.
type Lag struct {
	Offsets int64         // the offsets that are left to copy, up to the source's last stable offset
	Bytes   int64         // estimated from the mean size of the records so far
	Time    time.Duration // the time since the copy had last caught up
	// Unknown is true if the source has not reported its end offset lately. Offsets and Bytes are then the last known values.
	Unknown bool
}

// Lag returns the partition's lag. The lag is zero when the partition has caught up or is STOPPED. While nothing can be fetched, the lag's
// Time grows.
func (p *Partition) Lag() Lag { return Lag((*engine.Partition)(p).Lag()) }

// Memory is a budget that limits how many bytes of fetched source data a process holds (limits.mirror_memory). All engines share one
// Memory.
type Memory engine.Memory

// NewMemory returns a budget that limits the fetched data in memory to limit bytes. A Fetch response that is larger than the whole limit is
// admitted only while nothing else uses the budget.
func NewMemory(limit int64) *Memory { return (*Memory)(engine.NewMemory(limit)) }

// Used returns the number of bytes held now.
func (m *Memory) Used() int64 { return (*engine.Memory)(m).Used() }

// Metrics are the mirror's Prometheus collectors, one set for a process.
type Metrics engine.Metrics

// NewMetrics makes the collectors and registers them, if there is a registerer.
func NewMetrics(reg prometheus.Registerer) *Metrics { return (*Metrics)(engine.NewMetrics(reg)) }
