package failover

import (
	"maps"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
)

// With very many partitions, even a quick check of each one takes seconds. So an instance finds its idle topics in advance, when a switch
// is ARMED. While clients wait, the instance checks only those partitions of idle topics that have changed. It halts the other partitions
// after it has reported them as fully copied.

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

// eachBusy calls f for each partition in the ledger, except the partitions of idle topics.
func (c *catchUp) eachBusy(f func(*ledger.Partition)) {
	idle := c.idle.snapshot()
	for topic := range c.s.co.View.Topics() {
		if !idle[topic] {
			c.s.co.View.EachOf(topic, f)
		}
	}
}

// haltIdle halts the mirroring of the idle topics' partitions, which fail over after the clients have moved. A partition that has just
// changed fails over at once instead.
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
