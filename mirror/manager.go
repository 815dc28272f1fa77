package mirror

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ownership"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// Access holds the connection settings for one Kafka cluster. Client configures the client for occasional requests, and Dialer opens the
// connections that carry the records.
type Access struct {
	Client []kgo.Opt
	Dialer *kconn.Dialer
}

// MirrorOptions are the settings of one mirror: its source cluster, and what it copies from there.
type MirrorOptions struct {
	Name   string
	Source Access
	Filter *TopicFilter
	// ReplicationFactor is the replication factor of the copies. 0 means the source's, or the destination's default if that is higher.
	ReplicationFactor int
	Configs           ConfigFilter // which topic configs are copied from the source
	// MinCompactionLag delays compaction on the destination. If a hidden record follows a visible record with the same key, compaction
	// would keep only the hidden record (H1). The delay gives the mirror time to write the visible record again.
	MinCompactionLag time.Duration
	Refresh          time.Duration // the time between two syncs of the topics and their configs
	ACLs             ACLOptions
	Groups           *GroupOptions // nil: group offsets are not synced
	// UncleanElections makes the mirror truncate its copy when the source loses records in an unclean leader election (epoch.SettingULE).
	// An operator's command ([ledger.MirrorSettings]) or [Manager.SetUnclean] can override it.
	UncleanElections bool
	// WatchAfterStop is how long the source of a STOPPED partition is watched for
	// further writes. 0 turns that off.
	WatchAfterStop time.Duration
	// DeleteAfter is how long the copy of a topic is kept after the source has deleted the topic. A switch deletes the copy sooner if a
	// client has deleted the topic through a front. The copy stays if DeleteAfter is 0, or if the source has lost many topics at once.
	DeleteAfter time.Duration
	// UndoFor, if above 0, hides the copy of a deleted topic from clients, and keeps its records for this long. If the topic's name is needed
	// earlier, the records move to an archive. DeleteAfter must then be 0.
	UndoFor time.Duration
	// Waves says how a mirror is divided into waves, and may be nil. The divided mirror and each of its waves need an entry of their own in
	// [Options.Mirrors], all with the same settings.
	Waves *waves.Selection
	// SourceLedger is the source cluster's ledger, which exists if Lockstep also mirrors into that cluster. It is set only if this process
	// reads that ledger anyway, and is otherwise nil.
	SourceLedger *ledger.View
	// Begin makes copies begin above the source's log start. It may be nil.
	Begin       *BeginOptions
	SameOffsets *SameOffsets // nil: new partitions get no fill
	Tuning
}

// Tuning holds a mirror's settings for performance, retries and leader epochs. Each zero value is replaced by the default that the field's
// comment gives.
type Tuning struct {
	Acks                   int16         // the acks of Produce requests: -1 (all; the default) or 1 (leader)
	FetchMaxBytes          int32         // default 16 MiB
	FetchPartitionMaxBytes int32         // default 1 MiB
	FetchWaitMax           time.Duration // default 500 ms
	ProduceMaxBytes        int           // the size of one Produce request; default 8 MiB
	ProduceTimeout         time.Duration // default 30 s
	Lanes                  int           // connections to each destination broker; default 2
	SlowWorkers            int           // default 2
	RetryMin, RetryMax     time.Duration // the pause before a FAILED partition retries; default 100 ms to 300 s
	RetryAttempts          int           // default 20
	// GoneAfter is how long a topic must be missing from the source's metadata before it counts as deleted. The default is 30 s.
	GoneAfter time.Duration
	// FencingStep is how far EPOCH_FENCING raises the leader epoch that clients see above the source's. The default is 10.
	FencingStep int32
	// BumpStep is how far a failover raises the leader epoch that clients see. The default is 1000. The value 1 is for tests that expect
	// exact numbers, and also turns off the default of FencingStep.
	BumpStep int32
	// KeepBatches turns off the merging of small adjacent batches.
	KeepBatches bool
	// SpoolMaxBytes is how many bytes of one partition may wait in the spool. The default is 64 GiB.
	SpoolMaxBytes int64
	// Fronted is true if a switch may move clients to the destination. The leader epoch that clients see is then raised by BumpStep in
	// advance, during mirroring, instead of at the failover. So consumers that reach the destination before the failover don't notice the
	// failover.
	Fronted bool
}

// Options configures a [Manager]. Destination, View, Writer, MemoryLimit and Logger are required.
type Options struct {
	Mirrors     []MirrorOptions
	Destination Access
	View        *ledger.View   // must be running
	Writer      *ledger.Writer // Run doesn't close it
	MemoryLimit int64          // bytes fetched and not yet written
	InstanceID  string         // if set, the instance is a static member of the instances' consumer group
	// Guest makes the instance own no partition. The instance then only reports on the partitions that other instances mirror.
	Guest bool
	// Urgent is true if producers get their acknowledgements only after their records are copied, as with zero_loss. When an instance dies,
	// the other instances then take its partitions over within two seconds. Urgent doesn't speed up the takeover if any mirror has
	// SameOffsets, because a fill is safe only with a slow takeover (H28).
	Urgent         bool
	SessionTimeout time.Duration
	Logger         *slog.Logger
	Registerer     prometheus.Registerer
	// Unclean reports whether a mirror truncates its copy of a topic when the source loses records in an unclean leader election. If
	// Unclean is nil, MirrorOptions and the settings in the ledger decide.
	Unclean func(mirror, topic string) bool
	// MaxBytesPerSecond returns the configured limit on what all instances together fetch for a mirror, or 0 for no limit. The result may
	// change at any time, and an operator's command can override it. The field may be nil.
	MaxBytesPerSecond func(mirror string) int64
	// Unsaved holds the state of the source's producers that an earlier Manager could not store in the ledger. A process that replaces its
	// Manager, as at a reload, gives the same Unsaved to each Manager for that destination. It may be nil.
	Unsaved *Unsaved
}

// Unsaved holds the state of the source's producers that a [Manager] could not store in the ledger. A process replaces its Manager when the
// configuration is reloaded. It passes the Unsaved on, so that the new Manager can still recognise the producers' retries. The zero value
// is ready for use.
type Unsaved failover.UnsavedProducers

// Manager runs the mirrors of one instance. It divides the work with the other instances by ledger partition, keeps track of the sources'
// topics, and copies the partitions that this instance owns.
type Manager struct {
	opts             Options
	log              *slog.Logger
	owned            *ownership.Store
	owner            *Owner
	acquirer         *ownership.Acquirer
	checkpointWrites checkpointWrites
	metrics          *managerMetrics
	groups           *groups.Metrics
	client           *kgo.Client    // for the destination
	clients          *conns.Clients // holds m.client, and a separate Kafka client for partitions that zero_loss protects
	admin            *kadm.Client
	destPoller       *metadataPoller
	local            *topics.Local
	failovers        *failover.Coordinator
	mirrors          []*runningMirror
	sharedSources    []*sharedSource        // one for each mirror together with its waves
	removedEngine    *engine.Engine         // runs the partitions of mirrors that are no longer configured
	cluster          atomic.Pointer[string] // the destination's cluster id
	clusterKnown     chan struct{}          // closed when cluster is known
	life             context.Context        // the context of the engines and of background requests to the sources
	end              context.CancelFunc
	lookAheadOnce    sync.Once
	wg               sync.WaitGroup

	warnings warningStore
}

// New returns a Manager. It opens no connection yet.
func New(o Options) (*Manager, error) {
	m := &Manager{
		opts:         o,
		log:          o.Logger,
		clusterKnown: make(chan struct{}),
		owned:        ownership.NewStore(o.View, o.Writer),
		metrics:      newManagerMetrics(o.Registerer),
		groups:       groups.NewMetrics(o.Registerer),
	}
	m.life, m.end = context.WithCancel(context.Background())
	var err error
	m.client, err = transit.NewClient(o.Destination.Client...)
	if err != nil {
		return nil, fmt.Errorf("client for the destination: %w", err)
	}
	m.admin = kadm.NewClient(m.client)
	m.clients = conns.NewClients(m.client, o.Destination.Client)
	m.local = topics.NewLocal(topics.Destination{
		Client:   m.client,
		View:     o.View,
		Writer:   o.Writer,
		Owned:    m.owned,
		Instance: instanceHooks{m},
		Logger:   m.log,
	})
	m.failovers = failover.New(failover.Options{
		View:      o.View,
		Writer:    o.Writer,
		Owned:     m.owned,
		ClusterID: m.clusterID,
		Logger:    m.log,
		Unsaved:   (*failover.UnsavedProducers)(o.Unsaved),
	})
	m.destPoller = newMetadataPoller(m.client, func(err error) { m.log.Warn("destination metadata not refreshed", "err", err) },
		&metadataSubscriber{topics: m.destTopics, urgent: m.urgentTopics, update: m.setDest})
	m.destPoller.shouldPollFast = m.awaitsLeader
	m.owner, err = newOwner(OwnerOptions{
		Client: o.Destination.Client, Logger: o.Logger, SessionTimeout: o.SessionTimeout, InstanceID: o.InstanceID, Guest: o.Guest,
		Release: m.release,
	}, o.View.Name, o.urgentFunc())
	if err != nil {
		m.Close()
		return nil, err
	}
	m.owned.Healthy = m.owner.Healthy
	m.acquirer = ownership.NewAcquirer(m.owned, func(n int32) bool { return !m.owner.HandsOver(n) }, m.log)
	m.owned.Fenced = func(n int32) {
		m.log.Warn("fenced: another instance writes the ledger partition", "ledger_partition", n)
		m.owner.Fenced(n)
	}
	memory := engine.NewMemory(o.MemoryLimit)
	metrics := engine.NewMetrics(o.Registerer)
	m.removedEngine = m.newEngine(nil, MirrorOptions{Source: o.Destination}, memory, metrics)
	for _, mo := range o.Mirrors {
		s, err := m.newRunningMirror(mo, memory, metrics)
		if err != nil {
			m.Close()
			return nil, err
		}
		m.mirrors = append(m.mirrors, s)
	}
	metrics.SetAbsentLister(m.absentPartitions)
	metrics.SetHiddenTest(func(topic string) bool { return deletenote.IsHidden(o.View, topic) })
	metrics.SetTopicLookup(o.View.HasTopic)
	if o.Registerer != nil {
		o.Registerer.MustRegister(m.failovers.Collector())
	}
	return m, nil
}

// absentPartitions lists, for the metrics, the partitions that should run on this instance but don't. This has two possible causes. The
// source may have been unreachable since the instance started. Or the instance has dropped out of the consumer group that assigns
// partitions to instances, and doesn't know which partitions it owns.
func (m *Manager) absentPartitions() []engine.MirrorPartition {
	var out []engine.MirrorPartition
	lost := !m.owner.Healthy()
	mine := m.owned.Mine()
	m.opts.View.Each(func(e *ledger.Partition) {
		r := e.Record
		switch {
		case r == nil || r.State == epoch.StateStopped:
			return // The partition's ledger entry can't be read, or the partition has failed over.
		case ledger.IsDrillTopic(e.Topic):
			return // A drill's topic has no records of clients.
		case !lost && !mine[e.LedgerPartition]:
			return // Another instance copies the partition, because that instance owns the ledger partition that holds its state.
		}
		for _, s := range m.mirrors {
			if s.o.Name == r.Mirror && s.engine.Partition(e.Topic, e.Partition) == nil {
				out = append(out, engine.MirrorPartition{Mirror: r.Mirror, Key: partkey.Of(e.Topic, e.Partition)})
			}
		}
	})
	return out
}

func (m *Manager) newRunningMirror(o MirrorOptions, memory *engine.Memory, metrics *engine.Metrics) (*runningMirror, error) {
	if o.Groups != nil {
		o.Groups = new(*o.Groups)
		o.Groups.Filter = m.withDrills(o.Name, o.Groups.Filter)
	}
	c, err := m.sharedSourceFor(o)
	if err != nil {
		return nil, fmt.Errorf("mirror %s: %w", o.Name, err)
	}
	s := &runningMirror{
		sharedSource: c, o: o, m: m, log: m.log.With("mirror", o.Name), wake: make(jobs.WakeChan, 1), limitWake: make(jobs.WakeChan, 1),
		filter: m.withDrills(o.Name, o.Filter), changes: newChangeWakeUps(),
	}
	s.o.Filter = o.Filter.Within(m.opts.View, o.Waves, o.Name)
	s.topics = m.newSyncer(s)
	m.addToFailovers(s)
	s.rules = []uncleanRule{{on: o.UncleanElections}}
	s.engine = m.newEngine(s, o, memory, metrics)
	c.add(s)
	m.setUpGroupSync(s)
	return s, nil
}

// mirrorByName returns the running mirror with the given name, or nil if this instance's configuration has no such mirror.
func (m *Manager) mirrorByName(mirror string) *runningMirror {
	if i := slices.IndexFunc(m.mirrors, func(s *runningMirror) bool { return s.o.Name == mirror }); i >= 0 {
		return m.mirrors[i]
	}
	return nil
}

// newEngine makes the engine of a mirror. If s is nil, it makes the engine for the partitions of removed mirrors, which copies nothing.
func (m *Manager) newEngine(s *runningMirror, o MirrorOptions, memory *engine.Memory, metrics *engine.Metrics) *engine.Engine {
	eo := engine.Options{
		Mirror: o.Name, Source: o.Source.Dialer, Dest: m.opts.Destination.Dialer, Store: m.owned,
		Memory: memory, Metrics: metrics, Logger: m.log, Tuning: engine.Tuning(o.Tuning),
		RefreshDest: m.destPoller.refresh, OnFenced: m.onFenced, EndTxns: m.endTxns,
		Spools: newSpoolFinder(m.clients), AbortTxns: m.abortTxns,
		Cleaner: topicCleaner{m}, SplitsTimes: func() bool { return ledger.AllSupportPrepared(m.opts.View.Instances(), time.Now()) },
		Clusters: func() (string, string) { return m.clusterID(), "" }, HidesDeleted: o.UndoFor > 0,
	}
	if s != nil {
		eo.SourceLacks = s.sourceLacks
		if o.Groups != nil {
			// The closure reads s.groups only when it is called. s.groups is still nil at this point, because the sync of group offsets
			// needs the engine and is created after it.
			eo.FinalGroupSync = func(ctx context.Context, k partkey.Key, b groups.Bounds) ([]*ledger.Note, error) {
				notes, err := s.groups.LastSync(ctx, k, b)
				// Drop each note that would overwrite an unreadable ledger entry. Such an entry must never be overwritten, and the failover
				// must not wait for it.
				return slices.DeleteFunc(notes, func(n *ledger.Note) bool { return m.opts.View.UnreadableEntries()[n.Key()] != nil }), err
			}
		}
		eo.SourceContext = s.cancelWhenLost
		eo.RefreshSource = s.poller.refresh
		eo.Clusters = s.clusterIDs
		eo.SourceLedger = s.sourceState
		eo.FollowsUnclean = s.followsUnclean
		eo.WhyNotReady = s.whyNotReady
		eo.Configs = topicSyncHooks{s}
		eo.KeepIfEmptied = newEmptiedDetector(s).keepIfEmptied
		eo.DeletesOnPurpose = s.deletesOnPurpose
		if len(s.parts) > 0 {
			eo.ShareWith = s.parts[0].engine
		}
	}
	eo.NoteProducers = m.failovers.ProducerNotes(o.Name)
	eo.Fill = m.fillOptions(s)
	return engine.New(eo)
}

// Stay makes Run end without leaving the instances' consumer group, so that another Manager of this instance can take over.
func (m *Manager) Stay() { m.owner.Stay() }

// LookAhead begins to list the sources' topics while the ledger is still being read, which saves time with a distant
// source. It writes nothing. Run or Close must follow.
func (m *Manager) LookAhead() {
	m.lookAheadOnce.Do(func() {
		for _, s := range m.mirrors {
			m.wg.Go(func() { s.topics.PrefetchSnapshot(m.life) })
		}
	})
}

// Close releases the resources of a Manager whose Run is never called.
func (m *Manager) Close() {
	m.end()
	m.wg.Wait()
	m.client.Close()
	m.clients.Close()
	for _, c := range m.sharedSources {
		c.close()
	}
}

// Run mirrors until ctx ends. Then it waits for the writes in flight, stores the last checkpoints in the ledger, and leaves the instances'
// consumer group.
func (m *Manager) Run(ctx context.Context) error {
	defer m.Close()
	m.LookAhead()
	if err := m.opts.View.WaitReady(ctx); err != nil {
		return err
	}
	// The engines must outlive ctx until their partitions are released.
	engines, life := errgroup.WithContext(m.life)
	for _, e := range m.engines() {
		engines.Go(func() error { return e.Run(life) })
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		select {
		case <-life.Done(): // an engine ended by itself
			return engines.Wait()
		case <-ctx.Done():
			return nil
		}
	})
	g.Go(func() error { return m.owner.Run(ctx) })
	if !m.opts.Guest { // Prepare the ledger's writer while the instance joins the consumer group.
		g.Go(func() error {
			m.opts.Writer.WarmUp(ctx)
			return nil
		})
	}
	g.Go(func() error { return m.fetchClusterID(ctx) })
	g.Go(func() error { return m.followAssignment(ctx) })
	g.Go(func() error { return m.watchLedger(ctx) })
	g.Go(func() error {
		m.failovers.Run(ctx)
		return nil
	})
	g.Go(func() error {
		m.local.Run(ctx)
		return nil
	})
	g.Go(func() error {
		m.followDrills(ctx)
		return nil
	})
	g.Go(func() error {
		m.sweepSpools(ctx)
		return nil
	})
	g.Go(func() error { return m.runCheckpoints(ctx) })
	g.Go(func() error {
		m.destPoller.run(ctx)
		return nil
	})
	for _, c := range m.sharedSources {
		g.Go(func() error {
			c.run(ctx)
			return nil
		})
	}
	for _, s := range m.mirrors {
		g.Go(func() error { return s.run(ctx) })
		g.Go(func() error {
			s.shareLimit(ctx)
			return nil
		})
		g.Go(func() error {
			s.probeLags(ctx)
			return nil
		})
		g.Go(func() error { return s.watchOpenTxns(ctx) })
		if s.o.ACLs.Enabled && s.wholeMirror() == s {
			g.Go(func() error { return s.runACLSync(ctx) })
		}
		if s.groups != nil {
			g.Go(func() error { return s.groups.Run(ctx) })
		}
	}
	err := g.Wait()
	// m.owner has given up its ledger partitions, which normally ends all mirroring. If an engine still has partitions, stop mirroring them
	// without storing their positions.
	all := map[int32]bool{}
	for n := range int32(ledger.Partitions) {
		all[n] = true
	}
	var wg sync.WaitGroup
	for _, e := range m.engines() {
		wg.Go(func() { m.endPartitions(context.WithoutCancel(ctx), e, all) })
	}
	wg.Wait()
	m.failovers.Finish(ctx)
	m.end()
	m.wg.Wait()
	if e := engines.Wait(); err == nil && e != nil {
		err = e
	}
	return err
}

// destTopics returns the topics whose metadata on the destination is needed. These are all topics in the ledger and in the engines, because
// this instance may become the owner of any partition.
func (m *Manager) destTopics() []string {
	set := m.opts.View.Topics()
	for _, e := range m.engines() {
		for _, topic := range e.Topics() {
			set[topic] = true
		}
	}
	return sortedKeys(set)
}

// urgentTopics returns the destination's topics that every metadata poll must request. Normally, Fetch responses report a partition's new
// leader. These topics have a partition that is in no fetch session, so only a poll can detect its new leader.
func (m *Manager) urgentTopics() (topics []string) {
	for _, e := range m.engines() {
		topics = append(topics, e.Unwatched()...)
	}
	return topics
}

func (m *Manager) setDest(c *engine.Cluster) {
	for _, e := range m.engines() {
		e.SetDest(c)
	}
	m.local.UpdateMetadata(asListing(c))
}
