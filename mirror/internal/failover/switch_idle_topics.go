package failover

import (
	"maps"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
)

// With very many partitions, even a quick check of each one would make clients wait for seconds during a switch. So when a switch is ARMED,
// an instance finds the topics that have nothing left to copy, called idle topics. While clients wait, the instance checks a partition of
// an idle topic only if the partition has changed. It reports the unchanged partitions as fully copied first, and halts their mirroring
// afterwards.

// idleTopics is the set of topics that need no copying during a switch, because their partitions on this instance are already fully copied.
// The switch skips these topics while clients wait, which keeps the wait short.
type idleTopics struct {
	mu     sync.Mutex
	names  map[string]bool
	mine   [ledger.Partitions]bool
	cursor active.Cursor
}

// FindIdleTopics finds a mirror's idle, fully copied topics, and remembers them for the mirror's next switch. It sends no request to either
// cluster.
func (co *Coordinator) FindIdleTopics(mirror string) {
	s := co.mirror(mirror)
	if s == nil {
		return
	}
	q := &idleTopics{names: co.View.Topics(), mine: co.Owned.Mine()}
	s.Host.Changed(&q.cursor)
	unsynced := s.Host.UnsyncedTopics()
	affectsRecords := s.cachedAffectsRecords()
	maps.DeleteFunc(q.names, func(topic string, _ bool) bool {
		busy := unsynced[topic] || affectsRecords(topic)
		co.View.EachOf(topic, func(e *ledger.Partition) {
			busy = busy || e.Record == nil || e.Record.Mirror != mirror
			if !busy && q.mine[e.LedgerPartition] {
				p := s.Host.Partition(topic, e.Partition)
				busy = p == nil || !p.ReadyForSwitch()
			}
		})
		return busy
	})
	s.idleTopics.Store(q)
}

// pruneIdle removes topics from the set of idle topics: those for which busy returns true, and those that are no longer idle.
func (c *catchUp) pruneIdle(busy func(topic string) bool) {
	q := c.idle
	if q == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	changed, lost := c.s.Host.Changed(&q.cursor)
	lost = lost || q.mine != c.s.co.Owned.Mine()
	maps.DeleteFunc(q.names, func(topic string, _ bool) bool { return lost || busy(topic) })
	for _, p := range changed {
		if topic := p.Key().Topic; q.names[topic] && !p.ReadyForSwitch() {
			delete(q.names, topic)
		}
	}
}

// snapshot returns the names of the idle topics in a new map. q may be nil.
func (q *idleTopics) snapshot() map[string]bool {
	if q == nil {
		return nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return maps.Clone(q.names)
}

// eachBusy calls f for each partition in the ledger. It skips the topics in c.idle, which a switch has found to be fully copied already.
func (c *catchUp) eachBusy(f func(*ledger.Partition)) {
	idle := c.idle.snapshot()
	for topic := range c.s.co.View.Topics() {
		if !idle[topic] {
			c.s.co.View.EachOf(topic, f)
		}
	}
}

// haltIdle halts the mirroring of the topics in c.idle, which had nothing left to copy when the switch began. Their partitions then fail
// over after the clients have moved. If a partition turns out not to be fully copied after all, it fails over at once instead.
func (c *catchUp) haltIdle() {
	trimmed := c.s.Host.Trimmed()
	for topic := range c.idle.snapshot() {
		if c.s.co.View.ClientLocation(c.s.Name).RoleForSeq(c.drained.Seq).Restarts() { // The switch attempt was abandoned.
			return
		}
		c.s.co.View.EachOf(topic, func(e *ledger.Partition) {
			if p := c.s.Host.Partition(topic, e.Partition); p != nil && c.includes(e) {
				if done, _ := p.HaltIfCaughtUp(c.drained, Permit{Seq: e.Command.Seq, Trimmed: trimmed[topic]}); !done {
					c.idle.mu.Lock()
					delete(c.idle.names, topic)
					c.idle.mu.Unlock()
					p.Stop()
				}
			}
		})
	}
}
