package mirror

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// auditLeast is the shortest pause between two audits.
const auditLeast = time.Second

// notice follows the ledger for commands, and for partitions that move between mirrors.
func (m *Manager) notice(ctx context.Context) error {
	feed := m.opts.View.NewChangeFeed()
	defer feed.Close()
	tick := time.NewTicker(metadataEvery)
	audit := time.NewTimer(auditLeast)
	defer tick.Stop()
	defer audit.Stop()
	for fitted := m.fit(ctx, nil); backoff.Sleep(ctx, noticePause); {
		select {
		case <-tick.C:
			for _, e := range m.engines() {
				for _, p := range e.Active() {
					p.CheckLedger()
				}
			}
			fitted = m.fit(ctx, fitted)
		case <-feed.Wake():
			if !m.noticed(ctx, feed) {
				fitted = nil
			}
		case <-audit.C:
			var partitions int
			fitted, partitions = m.audit(ctx, feed, fitted)
			audit.Reset(max(active.Pace(partitions), auditLeast))
		case <-ctx.Done():
		}
	}
	return nil
}

// premises are all that decides whether the partitions run as planned, apart from their entries in the ledger.
type premises struct {
	mine    [ledger.Partitions]bool
	rosters []active.Cursor
	synced  []*topics.State
	fates   []*deletenote.Fate
	leaving map[string]bool // the stand-ins of drills
}

func (m *Manager) premises() *premises {
	x := &premises{mine: m.owned.Mine(), fates: deletenote.All(m.opts.View), leaving: map[string]bool{}}
	for _, e := range m.engines() {
		x.rosters = append(x.rosters, e.RosterVersion())
	}
	for _, s := range m.sources {
		x.synced = append(x.synced, s.topics.State())
	}
	for topic := range m.opts.View.Topics() {
		if ledger.IsDrillTopic(topic) {
			x.leaving[topic] = m.local.Leaving(topic)
		}
	}
	return x
}

// hold reports whether nothing has changed since x, which may be nil.
func (x *premises) hold(now *premises) bool {
	return x != nil && x.mine == now.mine && slices.Equal(x.rosters, now.rosters) && slices.Equal(x.synced, now.synced) &&
		maps.Equal(x.leaving, now.leaving) && reflect.DeepEqual(x.fates, now.fates)
}

// fit compares all partitions with their plans, unless they have fitted under the present premises. It returns those if
// they fit, and otherwise nil.
func (m *Manager) fit(ctx context.Context, fitted *premises) *premises {
	now := m.premises()
	if fitted.hold(now) {
		return fitted
	}
	if !m.keep(ctx) {
		now = nil
	}
	for _, s := range m.sources {
		if s.stale() {
			now = nil
			s.wake.Wake()
		}
	}
	return now
}

// audit looks for work that no wake-up has announced. It returns fitted if that still counts, and the number of partitions.
func (m *Manager) audit(ctx context.Context, feed *ledger.ChangeFeed, fitted *premises) (_ *premises, partitions int) {
	var missed []engine.MissedWakeUp
	for _, e := range m.engines() {
		missed = append(missed, e.Audit()...)
	}
	m.opts.View.Each(func(*ledger.Partition) { partitions++ })
	stale := fitted != nil && slices.ContainsFunc(m.sources, (*source).stale)
	if !m.noticed(ctx, feed) { // what the audit has seen of the ledger is in the feed by now
		fitted = nil
	}
	if stale && fitted.hold(m.premises()) {
		active.Missed(m.log, "a partition has to be started or ended")
		fitted = nil
	}
	for _, x := range missed {
		if x.WakeIfStillInactive() {
			active.Missed(m.log, x.What, "topic", x.Key().Topic, "partition", x.Key().Partition)
		}
	}
	return fitted, partitions
}

// noticed looks at the partitions that have changed in the ledger. It reports whether all run as planned.
func (m *Manager) noticed(ctx context.Context, feed *ledger.ChangeFeed) (fit bool) {
	mine := m.owned.Mine()
	names := m.names()
	keep, fit := false, true
	feed.Take(func(topic string, partition int32, e *ledger.Partition) {
		k := partkey.Of(topic, partition)
		for _, s := range m.sources {
			s.entries.Add(1)
			p := s.engine.Partition(topic, partition)
			if p != nil {
				p.CheckLedger()
			}
			if s.misfit(k, e, p, mine) {
				fit = false
				s.wake.Wake()
			}
			switch {
			case e == nil && s.commanded(k):
				s.topics.Soon()
			case e == nil || mine[e.LedgerPartition]:
			case s.newElsewhere(e):
				s.topics.Soon()
			case e.Record != nil && e.Record.Mirror == s.o.Name && e.Log.Open() == nil:
				s.topics.Recorded(topic)
			}
		}
		p := m.keeper.Partition(topic, partition)
		if p != nil {
			p.CheckLedger()
		}
		keep = keep || (p != nil) != (e != nil && mine[e.LedgerPartition] && m.kept(e, names))
	})
	if keep {
		m.keep(ctx)
	}
	return fit && !keep
}

// commanded reports whether a partition has a command for this mirror. Without a record, only a sync of the topics obeys that.
func (s *source) commanded(k partkey.Key) bool {
	c := s.m.opts.View.Command(k.Topic, k.Partition)
	return c != nil && c.Mirror == s.o.Name
}

// newElsewhere reports whether another instance has found a partition on the source that this one has not seen yet. Its
// topic waits until every instance has written its records.
func (s *source) newElsewhere(e *ledger.Partition) bool {
	if e.Record == nil || e.Record.Mirror != s.o.Name || topics.Begun(e) {
		return false
	}
	t := s.topics.State().Topics[e.Topic]
	return t == nil || int(e.Partition) >= len(t.Source.Partitions)
}

// misfit reports whether a partition differs from its plan. p is nil if it is not
// running.
func (s *source) misfit(k partkey.Key, e *ledger.Partition, p *engine.Partition, mine [ledger.Partitions]bool) bool {
	w, ok := s.plan(s.topics.State(), k.Topic, k.Partition, e)
	if !ok || !mine[home(k.Topic, k.Partition, e)] {
		return p != nil
	}
	return p == nil || !w.fits(p)
}

// noticePause bounds how often a busy ledger is looked over.
const noticePause = 50 * time.Millisecond

// stale reports whether any partition differs from its plan.
func (s *source) stale() (stale bool) {
	n := 0
	s.each(func(k partkey.Key, w plan) bool {
		p := s.engine.Partition(k.Topic, k.Partition)
		stale = p == nil || !w.fits(p)
		n++
		return !stale
	})
	return stale || n != len(s.engine.All())
}
