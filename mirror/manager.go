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
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/failover"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ownership"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// Access says how to reach a cluster. Client serves occasional requests, and Dialer carries the records.
type Access struct {
	Client []kgo.Opt
	Dialer *kconn.Dialer
}

// MirrorOptions are one mirror's settings.
type MirrorOptions struct {
	Name              string
	Source            Access
	Filter            *TopicFilter
	ReplicationFactor int           // 0: the source's, or the destination's default if that is higher
	Configs           ConfigFilter  // which topic configs follow the source
	MinCompactionLag  time.Duration // gives a rebuild time before the cleaner can prefer a dead record (H1)
	Refresh           time.Duration // of topics and configs
	ACLs              ACLOptions
	Groups            *GroupOptions // nil: group offsets are not synced
	// UncleanElections is the configured value of epoch.SettingULE. A verb ([ledger.MirrorSettings]) or
	// [Manager.SetUnclean] can override it.
	UncleanElections bool
	// WatchAfterStop is how long the source of a STOPPED partition is watched for
	// further writes. 0 turns that off.
	WatchAfterStop time.Duration
	// DeleteAfter is how long the copy of a topic that the source has deleted is kept. A switch deletes it sooner if a
	// client has deleted the topic through a front. With 0, or after the source has lost much at once, the copy stays.
	DeleteAfter time.Duration
	// Waves cuts the mirror that it names into waves. That mirror and each wave must be among [Options.Mirrors], with the same
	// settings. It may be nil.
	Waves *waves.Selection
	// SourceLedger is the ledger of the Lockstep in front of the source, if the process follows that anyway. It may be nil.
	SourceLedger *ledger.View
	// Begin makes copies begin above the source's log start. It may be nil.
	Begin       *BeginOptions
	SameOffsets *SameOffsets // nil: logs are not filled
	Tuning
}

// Tuning are a mirror's settings; zero values are replaced by the defaults
// named here.
type Tuning struct {
	Acks                   int16         // -1 (all, also for 0) or 1 (leader)
	FetchMaxBytes          int32         // 16 MiB
	FetchPartitionMaxBytes int32         // 1 MiB
	FetchWaitMax           time.Duration // 500 ms
	ProduceMaxBytes        int           // of one request; 8 MiB
	ProduceTimeout         time.Duration // 30 s
	Lanes                  int           // connections to each destination broker; 2
	SlowWorkers            int           // 2
	RetryMin, RetryMax     time.Duration // the pause before a FAILED partition tries again; 100 ms, 300 s
	RetryAttempts          int           // 20
	GoneAfter              time.Duration // how long metadata must lack a source topic to call it deleted; 30 s
	FencingStep            int32         // how far a bump goes above the source's leader epoch; 10
	// BumpStep is how far a stop raises the leader epoch shown; 1000. 1 is for
	// tests with exact numbers: then there is no headroom while mirroring either.
	BumpStep int32
	// KeepBatches turns off the merging of small adjacent batches.
	KeepBatches bool
	// SpoolMaxBytes is how much of one partition may wait in the spool; 64 GiB.
	SpoolMaxBytes int64
	// Fronted says that a switch may bring clients to the mirror. The epoch shown then stays BumpStep above the source's
	// while it is mirrored, so that readers who come before the stop don't notice that.
	Fronted bool
}

// Options configures a [Manager]. Destination, View, Writer, MemoryLimit and Logger are required.
type Options struct {
	Mirrors     []MirrorOptions
	Destination Access
	View        *ledger.View   // must be running
	Writer      *ledger.Writer // Run doesn't close it
	MemoryLimit int64          // bytes fetched and not yet written
	InstanceID  string         // static group membership when set
	// Guest makes the instance own no partition. It only answers questions about those that others mirror.
	Guest bool
	// Urgent says that clients wait for the copies. The instances then take over from one that has died within two seconds,
	// unless a mirror has SameOffsets.
	Urgent         bool
	SessionTimeout time.Duration
	Logger         *slog.Logger
	Registerer     prometheus.Registerer
	// Unclean reports whether a topic of a mirror follows unclean leader elections on its source. If it is nil,
	// MirrorOptions and the ledger's settings decide.
	Unclean func(mirror, topic string) bool
	// MaxBytesPerSecond returns the configured limit on what all instances together fetch for a mirror, or 0 for none. The
	// answer may change at any time, and a verb can override it. It may be nil.
	MaxBytesPerSecond func(mirror string) int64
	// Unsaved is shared by the Managers that a process runs for one destination, one after the other. It may be nil.
	Unsaved *Unsaved
}

// Unsaved keeps what a [Manager] knew of the source's producers and could not store in the ledger, so that the next Manager still
// recognises their retries. The zero value is ready.
type Unsaved failover.Unsaved

// Manager runs the mirrors of one instance. It shares the ledger's partitions with other instances, follows the
// sources' topics, and runs the partitions that this instance owns.
type Manager struct {
	opts    Options
	log     *slog.Logger
	owned   *ownership.Store
	owner   *Owner
	takes   *ownership.Takes
	saves   saves
	metrics *managerMetrics
	groups  *groups.Metrics
	client  *kgo.Client    // destination
	clients *conns.Clients // that one, and one for protected partitions
	admin   *kadm.Client
	dest    *poller
	local   *topics.Local
	stops   *failover.Coordinator
	sources []*source
	commons []*common              // one for each mirror with its waves
	keeper  *engine.Engine         // partitions of mirrors that are not configured any more
	cluster atomic.Pointer[string] // the destination's cluster id
	learned chan struct{}          // closed when cluster is known
	life    context.Context        // bounds the engines and the background requests to sources
	end     context.CancelFunc
	ahead   sync.Once // LookAhead
	wg      sync.WaitGroup

	warnings warnings
}

// New returns a Manager. It connects nothing yet.
func New(o Options) (*Manager, error) {
	m := &Manager{
		opts:    o,
		log:     o.Logger,
		learned: make(chan struct{}),
		owned:   ownership.NewStore(o.View, o.Writer),
		metrics: newManagerMetrics(o.Registerer),
		groups:  groups.NewMetrics(o.Registerer),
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
		Instance: topicsInstance{m},
		Logger:   m.log,
	})
	m.stops = failover.New(failover.Options{
		View:      o.View,
		Writer:    o.Writer,
		Owned:     m.owned,
		ClusterID: m.self,
		Logger:    m.log,
		Unsaved:   (*failover.Unsaved)(o.Unsaved),
	})
	m.dest = newPoller(m.client, func(err error) { m.log.Warn("destination metadata not refreshed", "err", err) },
		&reader{topics: m.topics, urgent: m.unwatched, set: m.setDest})
	m.dest.hurried = m.awaitsLeader
	m.owner, err = newOwner(OwnerOptions{
		Client: o.Destination.Client, Logger: o.Logger, SessionTimeout: o.SessionTimeout, InstanceID: o.InstanceID, Guest: o.Guest,
		Release: m.release,
	}, o.View.Name, o.urgent())
	if err != nil {
		m.Close()
		return nil, err
	}
	m.owned.Healthy = m.owner.Healthy
	m.takes = ownership.NewTakes(m.owned, func(n int32) bool { return !m.owner.HandsOver(n) }, m.log)
	m.owned.Fenced = func(n int32) {
		m.log.Warn("fenced: another instance writes the ledger partition", "ledger_partition", n)
		m.owner.Fenced(n)
	}
	memory := engine.NewMemory(o.MemoryLimit)
	metrics := engine.NewMetrics(o.Registerer)
	m.keeper = m.newEngine(nil, MirrorOptions{Source: o.Destination}, memory, metrics)
	for _, mo := range o.Mirrors {
		s, err := m.newSource(mo, memory, metrics)
		if err != nil {
			m.Close()
			return nil, err
		}
		m.sources = append(m.sources, s)
	}
	metrics.SetAbsentLister(m.absent)
	if o.Registerer != nil {
		o.Registerer.MustRegister(m.stops.Collector())
	}
	return m, nil
}

// absent lists the partitions that should run here and don't, for the metrics. Either the source has been unreachable since the start, or
// the instance has dropped out of the consumer group in which the instances share the partitions, and can't tell who owns them.
func (m *Manager) absent() []engine.MirrorPartition {
	var out []engine.MirrorPartition
	lost := !m.owner.Healthy()
	mine := m.owned.Mine()
	m.opts.View.Each(func(e *ledger.Partition) {
		r := e.Record
		switch {
		case r == nil || r.State == epoch.StateStopped:
			return // The partition's ledger entry can't be read, or it has failed over.
		case ledger.IsDrillTopic(e.Topic):
			return // A drill's topic has no records of clients.
		case !lost && !mine[e.LedgerPartition]:
			return // Another instance copies the partition, because it owns the partition's ledger partition (Home).
		}
		for _, s := range m.sources {
			if s.o.Name == r.Mirror && s.engine.Partition(e.Topic, e.Partition) == nil {
				out = append(out, engine.MirrorPartition{Mirror: r.Mirror, Key: partkey.Of(e.Topic, e.Partition)})
			}
		}
	})
	return out
}

func (m *Manager) newSource(o MirrorOptions, memory *engine.Memory, metrics *engine.Metrics) (*source, error) {
	if o.Groups != nil {
		o.Groups = new(*o.Groups)
		o.Groups.Filter = m.withDrills(o.Name, o.Groups.Filter)
	}
	c, err := m.commonOf(o)
	if err != nil {
		return nil, fmt.Errorf("mirror %s: %w", o.Name, err)
	}
	s := &source{
		common: c, o: o, m: m, log: m.log.With("mirror", o.Name), wake: make(jobs.Wake, 1), limits: make(jobs.Wake, 1),
		filter: m.withDrills(o.Name, o.Filter),
	}
	s.o.Filter = o.Filter.Within(m.opts.View, o.Waves, o.Name)
	s.topics = m.newSyncer(s)
	m.addToStops(s)
	s.rules = []uncleanRule{{on: o.UncleanElections}}
	s.engine = m.newEngine(s, o, memory, metrics)
	c.add(s)
	m.groupSyncOf(s)
	return s, nil
}

// source is a mirror's source, nil when this instance's configuration has no such
// mirror.
func (m *Manager) source(mirror string) *source {
	if i := slices.IndexFunc(m.sources, func(s *source) bool { return s.o.Name == mirror }); i >= 0 {
		return m.sources[i]
	}
	return nil
}

// newEngine makes the engine of a mirror. If s is nil it makes the keeper, which mirrors nothing.
func (m *Manager) newEngine(s *source, o MirrorOptions, memory *engine.Memory, metrics *engine.Metrics) *engine.Engine {
	eo := engine.Options{
		Mirror: o.Name, Source: o.Source.Dialer, Dest: m.opts.Destination.Dialer, Store: m.owned,
		Memory: memory, Metrics: metrics, Logger: m.log, Tuning: engine.Tuning(o.Tuning),
		RefreshDest: m.dest.refresh, OnFenced: m.fenced, EndTxns: m.endTxns,
		Spools: newSpools(m.clients), AbortTxns: m.abortTxns,
		Cleaner: topicCleaner{m}, SplitsTimes: func() bool { return ledger.AllSupportPrepared(m.opts.View.Instances(), time.Now()) },
		Clusters: func() (string, string) { return m.self(), "" },
	}
	if s != nil {
		if o.Groups != nil { // their sync is made after the engine, whose logs it reads
			eo.FinalGroupSync = func(ctx context.Context, k partkey.Key, b groups.Bounds) ([]*ledger.Note, error) {
				notes, err := s.groups.Last(ctx, k, b)
				// An entry that can't be read is never overwritten, and must not hold up the stop.
				return slices.DeleteFunc(notes, func(n *ledger.Note) bool { return m.opts.View.UnreadableEntries()[n.Key()] != nil }), err
			}
		}
		eo.SourceContext = s.unlessLost
		eo.RefreshSource = s.poll.refresh
		eo.Clusters = s.clusters
		eo.SourceLedger = s.sourceRecord
		eo.FollowsUnclean = s.unclean
		eo.WhyNotReady = s.unready
		eo.Configs = topicsHost{s}
		eo.MassDeleted = newSweeps(s).swept
		if len(s.parts) > 0 {
			eo.ShareWith = s.parts[0].engine
		}
	}
	eo.NoteProducers = m.stops.ProducerNotes(o.Name)
	eo.Fill = m.fillOptions(s)
	return engine.New(eo)
}

// Stay makes Run end without leaving the group, so that another Manager of this instance can take over.
func (m *Manager) Stay() { m.owner.Stay() }

// LookAhead begins to list the sources' topics while the ledger is still being read, which saves time with a distant
// source. It writes nothing. Run or Close must follow.
func (m *Manager) LookAhead() {
	m.ahead.Do(func() {
		for _, s := range m.sources {
			m.wg.Go(func() { s.topics.LookAhead(m.life) })
		}
	})
}

// Close releases the resources of a Manager whose Run is never called.
func (m *Manager) Close() {
	m.end()
	m.wg.Wait()
	m.client.Close()
	m.clients.Close()
	for _, c := range m.commons {
		c.close()
	}
}

// Run mirrors until ctx ends. Then it waits for the writes in flight, writes the last checkpoints and leaves the group.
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
	if !m.opts.Guest { // while the instance joins the group
		g.Go(func() error {
			m.opts.Writer.WarmUp(ctx)
			return nil
		})
	}
	g.Go(func() error { return m.learnCluster(ctx) })
	g.Go(func() error { return m.follow(ctx) })
	g.Go(func() error { return m.notice(ctx) })
	g.Go(func() error {
		m.stops.Run(ctx)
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
	g.Go(func() error { return m.checkpoints(ctx) })
	g.Go(func() error {
		m.dest.run(ctx)
		return nil
	})
	for _, c := range m.commons {
		g.Go(func() error {
			c.run(ctx)
			return nil
		})
	}
	for _, s := range m.sources {
		g.Go(func() error { return s.run(ctx) })
		g.Go(func() error {
			s.shareLimit(ctx)
			return nil
		})
		g.Go(func() error {
			s.probeLags(ctx)
			return nil
		})
		g.Go(func() error { return s.followTxns(ctx) })
		if s.o.ACLs.Enabled && s.whole() == s {
			g.Go(func() error { return s.followACLs(ctx) })
		}
		if s.groups != nil {
			g.Go(func() error { return s.groups.Run(ctx) })
		}
	}
	err := g.Wait()
	// The owner has released its partitions. Any that still run end without a checkpoint.
	all := map[int32]bool{}
	for n := range int32(ledger.Partitions) {
		all[n] = true
	}
	var wg sync.WaitGroup
	for _, e := range m.engines() {
		wg.Go(func() { m.stopAll(context.WithoutCancel(ctx), e, all) })
	}
	wg.Wait()
	m.stops.Finish(ctx)
	m.end()
	m.wg.Wait()
	if e := engines.Wait(); err == nil && e != nil {
		err = e
	}
	return err
}

// topics returns the topics whose metadata on the destination is needed. Any of them may get a partition that this
// instance owns.
func (m *Manager) topics() []string {
	set := m.opts.View.Topics()
	for _, e := range m.engines() {
		for _, topic := range e.Topics() {
			set[topic] = true
		}
	}
	return sortedKeys(set)
}

// unwatched returns the topics whose new leaders on the destination only its metadata would tell of.
func (m *Manager) unwatched() (topics []string) {
	for _, e := range m.engines() {
		topics = append(topics, e.Unwatched()...)
	}
	return topics
}

func (m *Manager) setDest(c *engine.Cluster) {
	for _, e := range m.engines() {
		e.SetDest(c)
	}
	m.local.Polled(listing(c))
}
