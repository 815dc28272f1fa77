package mirror

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// partitionPlan says how this instance should handle a partition that it owns. The partition either copies records from a topic of the
// source, or is idle. An idle partition copies nothing, but still carries out an operator's commands, such as a failover. When a
// partition's plan changes, the partition is restarted.
type partitionPlan struct {
	topic *topics.Topic // nil if the partition is known only from the ledger
	idle  bool          // the partition obeys commands but copies nothing
}

// matches reports whether p runs as planned. A changed cleanup policy counts as a mismatch, so that the partition is restarted. The
// partition must then check whether compaction endangers its visible records (rebuildIfNewlyCompacted).
func (w partitionPlan) matches(p *engine.Partition) bool {
	return w.idle == p.Idle() && (w.topic == nil || w.topic.Dest.Compacted == p.Compacted())
}

// plans returns a plan for each partition of this mirror that this instance owns. It includes partitions that are known only from the
// ledger, because a failover must work while the source is down.
func (s *runningMirror) plans() map[partkey.Key]partitionPlan {
	out := map[partkey.Key]partitionPlan{}
	s.eachPlan(func(k partkey.Key, w partitionPlan) bool {
		out[k] = w
		return true
	})
	return out
}

// eachPlan calls f for every partition of this mirror that should run on this instance, in no particular order, until f returns false.
func (s *runningMirror) eachPlan(f func(partkey.Key, partitionPlan) bool) {
	st := s.topics.State()
	mine := s.m.owned.Mine()
	for name, t := range st.Topics {
		if t.Dest == nil || st.Unproxied[name] {
			continue
		}
		for p := range int32(len(t.Source.Partitions)) {
			e := s.m.opts.View.Partition(name, p)
			if !mine[ledgerPartitionOf(name, p, e)] {
				continue
			}
			if w, ok := s.plan(st, name, p, e); ok && !f(partkey.Of(name, p), w) {
				return
			}
		}
	}
	more := true
	s.m.opts.View.Each(func(e *ledger.Partition) {
		if !more || !mine[e.LedgerPartition] {
			return
		}
		if w, ok := s.plan(st, e.Topic, e.Partition, e); ok && w.topic == nil {
			more = f(partkey.Of(e.Topic, e.Partition), w)
		}
	})
}

// ledgerPartitionOf returns the ledger partition that holds a partition's entries. e may be nil.
func ledgerPartitionOf(topic string, p int32, e *ledger.Partition) int32 {
	if e != nil {
		return e.LedgerPartition
	}
	return ledger.PartitionOf(topic, p)
}

// plan decides how an owned partition should run. ok is false if it should not run
// at all.
func (s *runningMirror) plan(st *topics.State, topic string, p int32, e *ledger.Partition) (w partitionPlan, ok bool) {
	if e == nil || s.m.local.BeingRemoved(topic) {
		return partitionPlan{}, false
	}
	if t := st.Topics[topic]; s.canCopy(st, t, topic, p, e) {
		return partitionPlan{topic: t}, true
	}
	if !topics.Begun(e) || e.Record.Mirror != s.o.Name {
		return partitionPlan{}, false
	}
	// The partition can't be copied now, for example because the source is down. It is still added to the engine as idle, so that it can be
	// failed over.
	return partitionPlan{idle: true}, true
}

// canCopy reports whether this mirror can copy partition p of a topic. st and t are what the last sync of the source's topics has found,
// and t may be nil. e is the partition's ledger entry.
func (s *runningMirror) canCopy(st *topics.State, t *topics.Topic, topic string, p int32, e *ledger.Partition) bool {
	switch {
	case t == nil || t.Dest == nil:
		return false // The sync has not selected the topic, or its copy is not ready.
	case st.Unproxied[topic]:
		// The source's topic is itself a copy, and is read without its Lockstep. Its brokers report different offsets from those that its
		// clients see (H18).
		return false
	case int(p) >= len(t.Source.Partitions):
		return false // The source's topic lacks the partition.
	case e.Record != nil && e.Record.Mirror != s.o.Name:
		return false // The ledger assigns the partition to another mirror.
	}
	return !s.m.local.IsEarlierTopic(t, e.Record) // The sync's result must not describe an earlier, deleted topic of the same name.
}

// reconcile makes the engine run exactly the partitions that this instance should handle for the mirror, as listed by
// [runningMirror.plans]. It adds the missing ones, removes the others, and restarts those whose settings have changed.
func (s *runningMirror) reconcile(ctx context.Context) error {
	want := s.plans()
	var g errgroup.Group
	g.SetLimit(endAtOnce)
	var mu sync.Mutex
	var errs []error
	for _, p := range s.engine.All() {
		if w, ok := want[p.Key()]; !ok || !w.matches(p) {
			g.Go(func() error {
				s.m.endPartition(ctx, s.engine, p.Key())
				return nil
			})
		}
	}
	_ = g.Wait()
	var starting errgroup.Group
	failed := func(k partkey.Key, err error) {
		mu.Lock()
		defer mu.Unlock()
		errs = append(errs, fmt.Errorf("%s: %w", k, err))
	}
	isCompacted := s.m.newCompactedLookup(ctx)
	// The partitions are grouped by ledger partition, so that a slow ledger partition doesn't delay the others.
	groups := map[int32]map[partkey.Key]*topics.Topic{}
	idle := map[partkey.Key]bool{}
	for k, w := range want {
		switch n := ledger.PartitionOf(k.Topic, k.Partition); {
		case s.engine.Partition(k.Topic, k.Partition) != nil:
		case w.topic == nil:
			idle[k] = true
		case groups[n] == nil:
			groups[n] = map[partkey.Key]*topics.Topic{k: w.topic}
		default:
			groups[n][k] = w.topic
		}
	}
	limiter := &startLimiter{working: s.engine.Working, limit: startAtOnce}
	for _, group := range groups {
		starting.Go(func() error {
			s.startPartitions(ctx, group, limiter, failed)
			return nil
		})
	}
	starting.Go(func() error {
		for k := range idle {
			if err := s.m.addIdle(s.engine, k, isCompacted); err != nil {
				failed(k, err)
			}
		}
		return nil
	})
	_ = starting.Wait()
	if len(groups)+len(idle) > 0 {
		s.poller.refresh()
	}
	s.m.destPoller.refresh()
	return errors.Join(errs...)
}

// A partition takes several times more resources while it starts than afterwards, because it needs a goroutine and some requests. So only
// startAtOnce partitions start at a time.
//
// Stuck partitions must not block the others. So the limit doubles whenever no partition has been admitted for startStallTimeout. For a
// partition that is copied for the first time, the longer firstCopyStallTimeout applies. Nobody depends on such a copy yet, and a
// destination needs seconds to create thousands of logs.
const (
	startAtOnce           = 500
	startStallTimeout     = time.Second
	firstCopyStallTimeout = 5 * time.Second
	startPause            = 10 * time.Millisecond
)

// startLimiter limits how many partitions start mirroring at the same time, because a starting partition needs far more resources than a
// running one. Partitions that are stuck while starting must not block the rest for ever. So the limit doubles if no partition has been
// admitted for a while.
type startLimiter struct {
	working func() int

	mu    sync.Mutex
	limit int
	last  time.Time // when a partition was last admitted, or first had to wait
}

// await waits until a partition may start. It returns false if ctx ends first.
func (r *startLimiter) await(ctx context.Context, stallTimeout time.Duration) bool {
	for !r.tryAdmit(time.Now(), stallTimeout) {
		if !backoff.Sleep(ctx, startPause) {
			return false
		}
	}
	return true
}

func (r *startLimiter) tryAdmit(now time.Time, stallTimeout time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.working() < r.limit:
		r.last = now
		return true
	case r.last.IsZero():
		r.last = now
	case now.Sub(r.last) >= stallTimeout:
		r.limit = 2 * r.limit
		r.last = now
	}
	return false
}

// startPartitions starts a group of partitions whose states are stored in the same ledger partition.
func (s *runningMirror) startPartitions(
	ctx context.Context,
	group map[partkey.Key]*topics.Topic,
	limiter *startLimiter,
	failed func(partkey.Key, error),
) {
	start := func(k partkey.Key) {
		stallTimeout := startStallTimeout
		if e := s.m.opts.View.Partition(k.Topic, k.Partition); e != nil && e.Record != nil && e.Log.Open() == nil {
			stallTimeout = firstCopyStallTimeout
		}
		if !limiter.await(ctx, stallTimeout) || !s.m.owned.Has(ledger.PartitionOf(k.Topic, k.Partition)) {
			return
		}
		d := group[k].Dest
		if e := s.m.opts.View.Partition(k.Topic, k.Partition); e != nil && e.Record != nil && e.Log.Open() == nil {
			s.engine.DropStaleTopic(k.Topic, e.Record.SourceTopicID, e.Record.TopicID)
		}
		s.engine.Add(engine.Spec{Topic: k.Topic, Partition: k.Partition, Compacted: d.Compacted, KeepsTombs: d.KeepsTombs})
	}
	var adopted []partkey.Key
	var states []*ledger.PartitionState
	for k, t := range group {
		switch r, err := s.stateWithTopicID(k, t); {
		case err != nil:
			failed(k, err)
		case r == nil:
			start(k)
		default:
			adopted = append(adopted, k)
			states = append(states, r)
		}
	}
	for i, err := range s.m.owned.PutAll(ctx, states) {
		if err != nil {
			failed(adopted[i], err)
			continue
		}
		start(adopted[i])
	}
}

// addIdle adds a partition to an engine without copying any records, so that the partition can still be failed over. It is for partitions
// that are known only from the ledger, as when the source is down.
func (m *Manager) addIdle(e *engine.Engine, k partkey.Key, isCompacted compactedLookup) error {
	c, err := isCompacted(k.Topic)
	if err != nil {
		return err
	}
	e.Add(engine.Spec{Topic: k.Topic, Partition: k.Partition, Compacted: c, Idle: true})
	return nil
}

// compactedLookup is a function that reports whether a topic on the destination is compacted.
type compactedLookup func(topic string) (bool, error)

// newCompactedLookup returns a lookup that requests each topic's configs only once.
func (m *Manager) newCompactedLookup(ctx context.Context) compactedLookup {
	var mu sync.Mutex
	lookups := map[string]*ctxsync.Once[bool]{}
	return func(topic string) (bool, error) {
		mu.Lock()
		lookup := lookups[topic]
		if lookup == nil {
			lookup = new(ctxsync.Once[bool])
			lookups[topic] = lookup
		}
		mu.Unlock()
		return lookup.Get(ctx, func() (bool, error) {
			cs, err := topicadmin.Configs(ctx, m.admin, topic)
			return cs[topic].Compacted(), err
		})
	}
}

// mirrorNames returns the names of the configured mirrors.
func (m *Manager) mirrorNames() map[string]bool {
	names := map[string]bool{}
	for _, s := range m.mirrors {
		names[s.o.Name] = true
	}
	return names
}

// outlivesMirror reports whether a partition must stay in an engine although its mirror has been removed from the configuration. Such a
// partition stays so that an operator can still fail it over. names holds the configured mirrors.
func (m *Manager) outlivesMirror(e *ledger.Partition, names map[string]bool) bool {
	switch {
	case !topics.Begun(e):
		return false // The partition's entry can't be read, or its topic was never created on the destination.
	case names[e.Record.Mirror]:
		return false // The partition's mirror is still configured.
	case ledger.IsDrillTopic(e.Topic):
		return false // A drill's stand-in topic is deleted when the drill ends.
	}
	return !m.local.BeingRemoved(e.Topic) // A partition whose ledger entries are being removed must not run.
}

// reconcileRemoved adds the partitions of mirrors that are no longer configured to m.removedEngine, which copies nothing. That engine can
// still fail them over. After a failover, it also checks whether a leader election has lost records (H4). The result is true if all such
// partitions have been added.
func (m *Manager) reconcileRemoved(ctx context.Context) (all bool) {
	names := m.mirrorNames()
	want := map[partkey.Key]bool{}
	mine := m.owned.Mine()
	m.opts.View.Each(func(e *ledger.Partition) {
		if mine[e.LedgerPartition] && m.outlivesMirror(e, names) {
			want[partkey.Of(e.Topic, e.Partition)] = true
		}
	})
	for _, p := range m.removedEngine.All() {
		if !want[p.Key()] {
			m.endPartition(ctx, m.removedEngine, p.Key())
		}
	}
	added, all := false, true
	isCompacted := m.newCompactedLookup(ctx)
	for k := range want {
		if m.removedEngine.Partition(k.Topic, k.Partition) != nil {
			continue
		}
		if err := m.addIdle(m.removedEngine, k, isCompacted); err != nil {
			m.log.Warn("a partition of a removed mirror can't be watched yet", "topic", k.Topic, "partition", k.Partition, "err", err)
			all = false
			continue
		}
		added = true
	}
	if added {
		m.destPoller.refresh()
	}
	return all
}

// engines returns the engines of all configured mirrors, and the engine for the partitions of removed mirrors.
func (m *Manager) engines() []*engine.Engine {
	out := []*engine.Engine{m.removedEngine}
	for _, s := range m.mirrors {
		out = append(out, s.engine)
	}
	return out
}

// endPartitions stops mirroring every partition whose state is stored in one of the ledger partitions lps. Then it writes the last
// mirroring positions to the ledger together.
func (m *Manager) endPartitions(ctx context.Context, e *engine.Engine, lps map[int32]bool) {
	var g errgroup.Group
	g.SetLimit(endAtOnce)
	var mu sync.Mutex
	var last []ledger.Checkpoint
	for _, p := range e.All() {
		if k := p.Key(); lps[ledger.PartitionOf(k.Topic, k.Partition)] {
			g.Go(func() error {
				if cp, ok := m.removePartition(ctx, e, k.Topic, k.Partition); ok {
					mu.Lock()
					defer mu.Unlock()
					last = append(last, cp)
				}
				return nil
			})
		}
	}
	_ = g.Wait()
	m.saveLastCheckpoints(ctx, last)
}

// endAtOnce is how many partitions are removed from an engine concurrently.
const endAtOnce = 16

// stateWithTopicID returns the partition's next state for the ledger, with the destination topic's id filled in. It returns nil if nothing
// has to be written.
func (s *runningMirror) stateWithTopicID(k partkey.Key, t *topics.Topic) (*ledger.PartitionState, error) {
	e := s.m.opts.View.Partition(k.Topic, k.Partition)
	if e == nil {
		return nil, topics.ErrPending
	}
	switch {
	case e.Record == nil: // The entry can't be read, and the engine will report that.
		return nil, nil
	case !e.Record.TopicID.IsZero() || t.Dest.ID == (kadm.TopicID{}):
		return nil, nil
	}
	r := e.Record.Next()
	r.TopicID = ledger.ID(t.Dest.ID)
	return r, nil
}

// releaseTime is how long an instance waits for a partition's writes in flight when it stops mirroring the partition.
const releaseTime = 3 * time.Second

// endPartition stops mirroring a partition on this instance, and writes its last mirroring position to the ledger.
func (m *Manager) endPartition(ctx context.Context, e *engine.Engine, k partkey.Key) {
	if cp, ok := m.removePartition(ctx, e, k.Topic, k.Partition); ok {
		m.saveLastCheckpoints(ctx, []ledger.Checkpoint{cp})
	}
}

// removePartition stops mirroring a partition on this instance. cp is the partition's last mirroring position. If ok is true, the caller
// must write cp to the ledger.
func (m *Manager) removePartition(ctx context.Context, e *engine.Engine, topic string, partition int32) (cp ledger.Checkpoint, ok bool) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTime)
	defer cancel()
	cp, ok = e.Remove(ctx, topic, partition)
	return cp, ok && !m.local.BeingRemoved(topic) && m.owned.Has(ledger.PartitionOf(topic, partition))
}

// saveLastCheckpoints writes to the ledger the last positions of partitions that this instance has stopped mirroring.
func (m *Manager) saveLastCheckpoints(ctx context.Context, cps []ledger.Checkpoint) {
	if len(cps) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTime)
	defer cancel()
	if err := m.owned.Checkpoint(ctx, cps); err != nil {
		m.log.Warn("the last positions were not stored, so the next instance reads the logs' ends again",
			"partitions", len(cps), "err", err)
	}
}
