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

// auditMinPause is the shortest pause between two audits. An audit searches all partitions for pending work whose wake-up was missed.
const auditMinPause = time.Second

// watchLedger reacts to changes in the ledger, such as new commands, and partitions that move between mirrors.
func (m *Manager) watchLedger(ctx context.Context) error {
	feed := m.opts.View.NewChangeFeed()
	defer feed.Close()
	tick := time.NewTicker(metadataEvery)
	audit := time.NewTimer(auditMinPause)
	defer tick.Stop()
	defer audit.Stop()
	for checked := m.checkPlans(ctx, nil); backoff.Sleep(ctx, ledgerScanPause); {
		select {
		case <-tick.C:
			for _, e := range m.engines() {
				for _, p := range e.Active() {
					p.CheckLedger()
				}
			}
			checked = m.checkPlans(ctx, checked)
		case <-feed.Wake():
			if !m.handleLedgerChanges(ctx, feed) {
				checked = nil
			}
		case <-audit.C:
			var partitions int
			checked, partitions = m.audit(ctx, feed, checked)
			audit.Reset(max(active.ScanInterval(partitions), auditMinPause))
		case <-ctx.Done():
		}
	}
	return nil
}

// planInputs is a snapshot of the facts that decide which partitions this instance should run, and of which partitions it does run. It
// leaves out the partitions' ledger entries. While the snapshot stays the same, the running partitions need not be checked again.
type planInputs struct {
	mine            [ledger.Partitions]bool
	runningVersions []active.Cursor
	synced          []*topics.State
	deletions       []*deletenote.Deletion
	leaving         map[string]bool // for each stand-in topic of a drill, whether it is being removed
}

func (m *Manager) planInputs() *planInputs {
	x := &planInputs{mine: m.owned.Mine(), deletions: deletenote.All(m.opts.View), leaving: map[string]bool{}}
	for _, e := range m.engines() {
		x.runningVersions = append(x.runningVersions, e.RosterVersion())
	}
	for _, s := range m.mirrors {
		x.synced = append(x.synced, s.topics.State())
	}
	for topic := range m.opts.View.Topics() {
		if ledger.IsDrillTopic(topic) {
			x.leaving[topic] = m.local.BeingRemoved(topic)
		}
	}
	return x
}

// equal reports whether nothing has changed between x and now. It returns false if x is nil.
func (x *planInputs) equal(now *planInputs) bool {
	return x != nil && x.mine == now.mine && slices.Equal(x.runningVersions, now.runningVersions) && slices.Equal(x.synced, now.synced) &&
		maps.Equal(x.leaving, now.leaving) && reflect.DeepEqual(x.deletions, now.deletions)
}

// checkPlans compares all partitions with their plans. It skips the comparison if the inputs still equal checked, which are the inputs of
// the last successful comparison. It returns the current inputs if all partitions run as planned, and otherwise nil.
func (m *Manager) checkPlans(ctx context.Context, checked *planInputs) *planInputs {
	now := m.planInputs()
	if checked.equal(now) {
		return checked
	}
	if !m.reconcileRemoved(ctx) {
		now = nil
	}
	for _, s := range m.mirrors {
		if s.needsReconcile() {
			now = nil
			s.wake.Wake()
		}
	}
	return now
}

// audit searches for pending work whose wake-up was missed. checked holds the inputs of the last successful [Manager.checkPlans]. audit
// returns checked unchanged, or nil if the partitions must be checked again. It also returns the number of partitions in the ledger.
func (m *Manager) audit(ctx context.Context, feed *ledger.ChangeFeed, checked *planInputs) (_ *planInputs, partitions int) {
	var missed []engine.MissedWakeUp
	for _, e := range m.engines() {
		missed = append(missed, e.Audit()...)
	}
	m.opts.View.Each(func(*ledger.Partition) { partitions++ })
	stale := checked != nil && slices.ContainsFunc(m.mirrors, (*runningMirror).needsReconcile)
	if !m.handleLedgerChanges(ctx, feed) {
		// The checks above may have seen ledger changes that are not handled yet. The feed contains all such changes by now, so they are
		// handled first.
		checked = nil
	}
	if stale && checked.equal(m.planInputs()) {
		active.LogMissedWork(m.log, "a partition has to be started or ended")
		checked = nil
	}
	for _, x := range missed {
		if x.WakeIfStillInactive() {
			active.LogMissedWork(m.log, x.What, "topic", x.Key().Topic, "partition", x.Key().Partition)
		}
	}
	return checked, partitions
}

// handleLedgerChanges handles the partitions whose ledger entries have changed. It reports whether all of them run as planned.
func (m *Manager) handleLedgerChanges(ctx context.Context, feed *ledger.ChangeFeed) (fit bool) {
	mine := m.owned.Mine()
	names := m.mirrorNames()
	reconcileRemoved, fit := false, true
	feed.Take(func(topic string, partition int32, e *ledger.Partition) {
		k := partkey.Of(topic, partition)
		for _, s := range m.mirrors {
			s.ledgerChanges.Add(1)
			p := s.engine.Partition(topic, partition)
			if p != nil {
				p.CheckLedger()
			}
			if s.differsFromPlan(k, e, p, mine) {
				fit = false
				s.wake.Wake()
			}
			switch {
			case e == nil && s.hasCommand(k):
				s.topics.RequestSync()
			case e == nil || mine[e.LedgerPartition]:
			case s.foundByOtherInstance(e):
				s.topics.RequestSync()
			case e.Record != nil && e.Record.Mirror == s.o.Name && e.Log.Open() == nil:
				s.topics.PartitionRegistered(topic)
			}
		}
		p := m.removedEngine.Partition(topic, partition)
		if p != nil {
			p.CheckLedger()
		}
		reconcileRemoved = reconcileRemoved || (p != nil) != (e != nil && mine[e.LedgerPartition] && m.outlivesMirror(e, names))
	})
	if reconcileRemoved {
		m.reconcileRemoved(ctx)
	}
	return fit && !reconcileRemoved
}

// hasCommand reports whether the ledger has a command for a partition of this mirror. If the partition has no state in the ledger, only a
// sync of the topics carries out the command.
func (s *runningMirror) hasCommand(k partkey.Key) bool {
	c := s.m.opts.View.Command(k.Topic, k.Partition)
	return c != nil && c.Mirror == s.o.Name
}

// foundByOtherInstance reports whether another instance has found a partition on the source that this instance has not found yet. The
// partition's topic is not mirrored until every instance has stored the states of its own partitions in the ledger.
func (s *runningMirror) foundByOtherInstance(e *ledger.Partition) bool {
	if e.Record == nil || e.Record.Mirror != s.o.Name || topics.Begun(e) {
		return false
	}
	t := s.topics.State().Topics[e.Topic]
	return t == nil || int(e.Partition) >= len(t.Source.Partitions)
}

// differsFromPlan reports whether a partition runs differently from its plan. p is nil if the partition is not running.
func (s *runningMirror) differsFromPlan(k partkey.Key, e *ledger.Partition, p *engine.Partition, mine [ledger.Partitions]bool) bool {
	w, ok := s.plan(s.topics.State(), k.Topic, k.Partition, e)
	if !ok || !mine[ledgerPartitionOf(k.Topic, k.Partition, e)] {
		return p != nil
	}
	return p == nil || !w.matches(p)
}

// ledgerScanPause limits how often the changes of a busy ledger are handled.
const ledgerScanPause = 50 * time.Millisecond

// needsReconcile reports whether any partition differs from its plan.
func (s *runningMirror) needsReconcile() (stale bool) {
	n := 0
	s.eachPlan(func(k partkey.Key, w partitionPlan) bool {
		p := s.engine.Partition(k.Topic, k.Partition)
		stale = p == nil || !w.matches(p)
		n++
		return !stale
	})
	return stale || n != len(s.engine.All())
}
