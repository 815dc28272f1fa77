package mirror

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// plan is how a partition should run here.
type plan struct {
	topic *topics.Topic // nil: only the ledger knows it
	idle  bool          // the partition obeys commands but copies nothing
}

// fits reports whether p runs as planned. A partition restarts when its cleanup
// policy changes, because it must then examine its log (rebuildIfNewlyCompacted).
func (w plan) fits(p *engine.Partition) bool {
	return w.idle == p.Idle() && (w.topic == nil || w.topic.Dest.Compacted == p.Compacted())
}

// wanted returns a plan for each partition of this mirror that this instance owns.
// It includes partitions that only the ledger knows, because a stop must work
// while the source is down.
func (s *source) wanted() map[partkey.Key]plan {
	out := map[partkey.Key]plan{}
	s.each(func(k partkey.Key, w plan) bool {
		out[k] = w
		return true
	})
	return out
}

// each calls f for every wanted partition, in no order, until f returns false.
func (s *source) each(f func(partkey.Key, plan) bool) {
	st := s.topics.State()
	mine := s.m.owned.Mine()
	for name, t := range st.Topics {
		if t.Dest == nil || st.Bare[name] {
			continue
		}
		for p := range int32(len(t.Source.Partitions)) {
			e := s.m.opts.View.Partition(name, p)
			if !mine[home(name, p, e)] {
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

// home returns the ledger partition that holds a partition's entries. e may be
// nil.
func home(topic string, p int32, e *ledger.Partition) int32 {
	if e != nil {
		return e.LedgerPartition
	}
	return ledger.PartitionOf(topic, p)
}

// plan decides how an owned partition should run. ok is false if it should not run
// at all.
func (s *source) plan(st *topics.State, topic string, p int32, e *ledger.Partition) (w plan, ok bool) {
	if e == nil || s.m.local.Leaving(topic) {
		return plan{}, false
	}
	if t := st.Topics[topic]; s.canCopy(st, t, topic, p, e) {
		return plan{topic: t}, true
	}
	if !topics.Begun(e) || e.Record.Mirror != s.o.Name {
		return plan{}, false
	}
	// The partition runs without copying, because a failover must work while the source is down.
	return plan{idle: true}, true
}

// canCopy reports whether this mirror can copy partition p of a topic. st and t are what the last sync of the source's topics has found,
// and t may be nil. e is the partition's ledger entry.
func (s *source) canCopy(st *topics.State, t *topics.Topic, topic string, p int32, e *ledger.Partition) bool {
	switch {
	case t == nil || t.Dest == nil:
		return false // The sync has not selected the topic, or its copy is not ready.
	case st.Bare[topic]:
		// The source's topic is itself a copy, and is read without its Lockstep. Its brokers show other offsets than its clients see (H18).
		return false
	case int(p) >= len(t.Source.Partitions):
		return false // The source's topic lacks the partition.
	case e.Record != nil && e.Record.Mirror != s.o.Name:
		return false // The ledger gives the partition to another mirror.
	}
	return !s.m.local.Outlived(t, e.Record) // What the sync has found must not be about a deleted topic of the same name.
}

// reconcile starts and stops partitions until they match the plans.
func (s *source) reconcile(ctx context.Context) error {
	want := s.wanted()
	var g errgroup.Group
	g.SetLimit(reconcilers)
	var mu sync.Mutex
	var errs []error
	for _, p := range s.engine.All() {
		if w, ok := want[p.Key()]; !ok || !w.fits(p) {
			g.Go(func() error {
				s.m.stop(ctx, s.engine, p.Key())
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
	look := s.m.compactions(ctx)
	groups := map[int32]map[partkey.Key]*topics.Topic{} // by ledger partition, so that a slow one delays no other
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
	room := &startRoom{working: s.engine.Working, most: startAtOnce}
	for _, group := range groups {
		starting.Go(func() error {
			s.add(ctx, group, room, failed)
			return nil
		})
	}
	starting.Go(func() error {
		for k := range idle {
			if err := s.m.addIdle(s.engine, k, look); err != nil {
				failed(k, err)
			}
		}
		return nil
	})
	_ = starting.Wait()
	if len(groups)+len(idle) > 0 {
		s.poll.refresh()
	}
	s.m.dest.refresh()
	return errors.Join(errs...)
}

// A partition that starts holds a goroutine and some requests, which is several times what it holds later. So only
// startAtOnce of them start at a time. Partitions that are stuck must not keep the others out, so that number doubles
// whenever none has got in for startPatience. A first copy waits for firstPatience, because nobody depends on it yet, and
// a destination needs seconds to create thousands of logs.
const (
	startAtOnce   = 500
	startPatience = time.Second
	firstPatience = 5 * time.Second
	startPause    = 10 * time.Millisecond
)

// startRoom lets the partitions of one reconcile in.
type startRoom struct {
	working func() int

	mu   sync.Mutex
	most int
	last time.Time // when one last got in, or first had to wait
}

// await reports whether a partition may start. It may not once ctx has ended.
func (r *startRoom) await(ctx context.Context, patience time.Duration) bool {
	for !r.admits(time.Now(), patience) {
		if !backoff.Sleep(ctx, startPause) {
			return false
		}
	}
	return true
}

func (r *startRoom) admits(now time.Time, patience time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.working() < r.most:
		r.last = now
		return true
	case r.last.IsZero():
		r.last = now
	case now.Sub(r.last) >= patience:
		r.most = 2 * r.most
		r.last = now
	}
	return false
}

// add starts partitions whose records are in one ledger partition.
func (s *source) add(ctx context.Context, group map[partkey.Key]*topics.Topic, room *startRoom, failed func(partkey.Key, error)) {
	start := func(k partkey.Key) {
		patience := startPatience
		if e := s.m.opts.View.Partition(k.Topic, k.Partition); e != nil && e.Record != nil && e.Log.Open() == nil {
			patience = firstPatience
		}
		if !room.await(ctx, patience) || !s.m.owned.Has(ledger.PartitionOf(k.Topic, k.Partition)) {
			return
		}
		d := group[k].Dest
		if e := s.m.opts.View.Partition(k.Topic, k.Partition); e != nil && e.Record != nil && e.Log.Open() == nil {
			s.engine.DropStaleTopic(k.Topic, e.Record.SourceTopicID, e.Record.TopicID)
		}
		s.engine.Add(engine.Spec{Topic: k.Topic, Partition: k.Partition, Compacted: d.Compacted, KeepsTombs: d.KeepsTombs})
	}
	var adopted []partkey.Key
	var records []*ledger.PartitionState
	for k, t := range group {
		switch r, err := s.adopt(k, t); {
		case err != nil:
			failed(k, err)
		case r == nil:
			start(k)
		default:
			adopted = append(adopted, k)
			records = append(records, r)
		}
	}
	for i, err := range s.m.owned.PutAll(ctx, records) {
		if err != nil {
			failed(adopted[i], err)
			continue
		}
		start(adopted[i])
	}
}

// addIdle runs a partition that only the ledger knows.
func (m *Manager) addIdle(e *engine.Engine, k partkey.Key, look compactions) error {
	c, err := look(k.Topic)
	if err != nil {
		return err
	}
	e.Add(engine.Spec{Topic: k.Topic, Partition: k.Partition, Compacted: c, Idle: true})
	return nil
}

// compactions reports whether a topic of the destination is compacted.
type compactions func(topic string) (bool, error)

// compactions asks once for each topic.
func (m *Manager) compactions(ctx context.Context) compactions {
	var mu sync.Mutex
	looks := map[string]*turn.Once[bool]{}
	return func(topic string) (bool, error) {
		mu.Lock()
		look := looks[topic]
		if look == nil {
			look = new(turn.Once[bool])
			looks[topic] = look
		}
		mu.Unlock()
		return look.Get(ctx, func() (bool, error) {
			cs, err := topicadmin.Configs(ctx, m.admin, topic)
			return cs[topic].Compacted(), err
		})
	}
}

// names returns the names of the configured mirrors.
func (m *Manager) names() map[string]bool {
	names := map[string]bool{}
	for _, s := range m.sources {
		names[s.o.Name] = true
	}
	return names
}

// kept reports whether a partition must still run although its mirror is no longer configured, so that it can be failed over. names holds
// the configured mirrors.
func (m *Manager) kept(e *ledger.Partition, names map[string]bool) bool {
	switch {
	case !topics.Begun(e):
		return false // The partition's entry can't be read, or its topic was never created on the destination.
	case names[e.Record.Mirror]:
		return false // Its mirror is still configured.
	case ledger.IsDrillTopic(e.Topic):
		return false // A drill's stand-in topic is deleted when the drill ends.
	}
	return !m.local.Leaving(e.Topic) // A partition whose ledger entries are being removed must not run.
}

// keep runs the partitions of mirrors that are no longer configured, so that they
// can be stopped and their STOPPED logs are still checked for lost records after an election (H4).
// It reports whether all of them run.
func (m *Manager) keep(ctx context.Context) (all bool) {
	names := m.names()
	want := map[partkey.Key]bool{}
	mine := m.owned.Mine()
	m.opts.View.Each(func(e *ledger.Partition) {
		if mine[e.LedgerPartition] && m.kept(e, names) {
			want[partkey.Of(e.Topic, e.Partition)] = true
		}
	})
	for _, p := range m.keeper.All() {
		if !want[p.Key()] {
			m.stop(ctx, m.keeper, p.Key())
		}
	}
	added, all := false, true
	look := m.compactions(ctx)
	for k := range want {
		if m.keeper.Partition(k.Topic, k.Partition) != nil {
			continue
		}
		if err := m.addIdle(m.keeper, k, look); err != nil {
			m.log.Warn("a partition of a removed mirror can't be watched yet", "topic", k.Topic, "partition", k.Partition, "err", err)
			all = false
			continue
		}
		added = true
	}
	if added {
		m.dest.refresh()
	}
	return all
}

// engines returns the engines of all mirrors, and the keeper.
func (m *Manager) engines() []*engine.Engine {
	out := []*engine.Engine{m.keeper}
	for _, s := range m.sources {
		out = append(out, s.engine)
	}
	return out
}

// stopAll ends the partitions that belong to the given ledger partitions, and
// writes their last checkpoints together.
func (m *Manager) stopAll(ctx context.Context, e *engine.Engine, lps map[int32]bool) {
	var g errgroup.Group
	g.SetLimit(reconcilers)
	var mu sync.Mutex
	var last []ledger.Checkpoint
	for _, p := range e.All() {
		if k := p.Key(); lps[ledger.PartitionOf(k.Topic, k.Partition)] {
			g.Go(func() error {
				if cp, ok := m.remove(ctx, e, k.Topic, k.Partition); ok {
					mu.Lock()
					defer mu.Unlock()
					last = append(last, cp)
				}
				return nil
			})
		}
	}
	_ = g.Wait()
	m.last(ctx, last)
}

// reconcilers is how many partitions are stopped at once.
const reconcilers = 16

// adopt returns the partition's record with the destination topic's id filled in,
// or nil if nothing has to be written.
func (s *source) adopt(k partkey.Key, t *topics.Topic) (*ledger.PartitionState, error) {
	e := s.m.opts.View.Partition(k.Topic, k.Partition)
	if e == nil {
		return nil, topics.ErrPending
	}
	switch {
	case e.Record == nil: // can't be read: the engine reports it
		return nil, nil
	case !e.Record.TopicID.IsZero() || t.Dest.ID == (kadm.TopicID{}):
		return nil, nil
	}
	r := e.Record.Next()
	r.TopicID = ledger.ID(t.Dest.ID)
	return r, nil
}

// releaseTime is how long a partition may take to finish what is in flight.
const releaseTime = 3 * time.Second

// stop ends a partition and writes its last checkpoint.
func (m *Manager) stop(ctx context.Context, e *engine.Engine, k partkey.Key) {
	if cp, ok := m.remove(ctx, e, k.Topic, k.Partition); ok {
		m.last(ctx, []ledger.Checkpoint{cp})
	}
}

// remove ends a partition. ok reports that the caller must write its last
// checkpoint.
func (m *Manager) remove(ctx context.Context, e *engine.Engine, topic string, partition int32) (cp ledger.Checkpoint, ok bool) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTime)
	defer cancel()
	cp, ok = e.Remove(ctx, topic, partition)
	return cp, ok && !m.local.Leaving(topic) && m.owned.Has(ledger.PartitionOf(topic, partition))
}

// last writes checkpoints of partitions that have ended.
func (m *Manager) last(ctx context.Context, cps []ledger.Checkpoint) {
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
