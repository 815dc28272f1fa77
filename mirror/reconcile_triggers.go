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

// planInputs is a snapshot of two things: the facts that decide which partitions this instance should mirror, and the set of partitions
// that its engines have. It leaves out the partitions' ledger entries. While the snapshot stays the same, the engines' partitions need not
// be checked again.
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

// checkPlans checks that each engine has the partitions that it should have, and triggers a correction if not. If all is right, it returns
// a snapshot of the facts on which the check rests. Otherwise it returns nil. The caller passes the result to the next call, which skips
// the check if the facts have not changed.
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

// audit searches for pending work whose wake-up was missed. Its last argument is the previous result of [Manager.checkPlans], which lets
// that method skip its next check. audit returns the same value, or nil if the next check must not be skipped. It also returns the number
// of partitions in the ledger.
func (m *Manager) audit(ctx context.Context, feed *ledger.ChangeFeed, checked *planInputs) (_ *planInputs, partitions int) {
	var missed []engine.MissedWakeUp
	for _, e := range m.engines() {
		missed = append(missed, e.Audit()...)
	}
	m.opts.View.Each(func(*ledger.Partition) { partitions++ })
	stale := checked != nil && slices.ContainsFunc(m.mirrors, (*runningMirror).needsReconcile)
	if !m.handleLedgerChanges(ctx, feed) {
		// The work found above may come from recent ledger changes, and not from a missed wake-up. So these changes are handled before
		// anything is logged as missed. If they require a partition to be started or stopped, the last check is outdated.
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

// handleLedgerChanges reacts to the partitions whose ledger entries have changed. It returns true if none of these partitions has to be
// added to an engine, removed or restarted.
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

// hasCommand reports whether the ledger has a command, such as a failback, for a partition of this mirror. The caller needs this for
// partitions that have no state in the ledger. No engine handles these, so the caller must trigger a sync of the source's topics to carry
// the command out.
func (s *runningMirror) hasCommand(k partkey.Key) bool {
	c := s.m.opts.View.Command(k.Topic, k.Partition)
	return c != nil && c.Mirror == s.o.Name
}

// foundByOtherInstance reports whether another instance has discovered a source partition that this instance doesn't know yet. This
// instance should then list the source's topics at once. Mirroring of a new topic begins only after every instance has registered its share
// of the partitions in the ledger.
func (s *runningMirror) foundByOtherInstance(e *ledger.Partition) bool {
	if e.Record == nil || e.Record.Mirror != s.o.Name || topics.Begun(e) {
		return false
	}
	t := s.topics.State().Topics[e.Topic]
	return t == nil || int(e.Partition) >= len(t.Source.Partitions)
}

// differsFromPlan reports whether a partition has to be added to the engine, removed from it, or restarted with other settings. p is nil if
// the engine doesn't have the partition.
func (s *runningMirror) differsFromPlan(k partkey.Key, e *ledger.Partition, p *engine.Partition, mine [ledger.Partitions]bool) bool {
	w, ok := s.plan(s.topics.State(), k.Topic, k.Partition, e)
	if !ok || !mine[ledgerPartitionOf(k.Topic, k.Partition, e)] {
		return p != nil
	}
	return p == nil || !w.matches(p)
}

// ledgerScanPause limits how often the changes of a busy ledger are handled.
const ledgerScanPause = 50 * time.Millisecond

// needsReconcile reports whether any partition has to be added to the engine, removed from it, or restarted with other settings.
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
