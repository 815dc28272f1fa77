package failover

import (
	"maps"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
)

// Even a look at each partition takes seconds if there are very many. So an owner finds its quiet topics when a switch is ARMED.
// Behind the fence it looks only at those of their partitions that have changed, and halts the others after it has answered.

// quietTopics are those of which each partition here would be complete as it is.
type quietTopics struct {
	mu    sync.Mutex
	names map[string]bool
	mine  [ledger.Partitions]bool
	seen  active.Cursor
}

// Survey finds a mirror's quiet topics for its next switch. It asks no cluster.
func (co *Coordinator) Survey(mirror string) {
	s := co.mirror(mirror)
	if s == nil {
		return
	}
	q := &quietTopics{names: co.View.Topics(), mine: co.Owned.Mine()}
	s.Host.Changed(&q.seen)
	unsynced := s.Host.Unsynced()
	shapes := s.shapers()
	maps.DeleteFunc(q.names, func(topic string, _ bool) bool {
		busy := unsynced[topic] || shapes(topic)
		co.View.EachOf(topic, func(e *ledger.Partition) {
			busy = busy || e.Record == nil || e.Record.Mirror != mirror
			if !busy && q.mine[e.LedgerPartition] {
				p := s.Host.Partition(topic, e.Partition)
				busy = p == nil || !p.ReadyForSwitch()
			}
		})
		return busy
	})
	s.surveyed.Store(q)
}

// rouse takes out the topics that busy selects, and those that have ceased to be quiet.
func (c *catchUp) rouse(busy func(topic string) bool) {
	q := c.quiet
	if q == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	changed, lost := c.s.Host.Changed(&q.seen)
	lost = lost || q.mine != c.s.co.Owned.Mine()
	maps.DeleteFunc(q.names, func(topic string, _ bool) bool { return lost || busy(topic) })
	for _, p := range changed {
		if topic := p.Key().Topic; q.names[topic] && !p.ReadyForSwitch() {
			delete(q.names, topic)
		}
	}
}

// now returns the names in a new map. q may be nil.
func (q *quietTopics) now() map[string]bool {
	if q == nil {
		return nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return maps.Clone(q.names)
}

// eachBusy is [ledger.View.Each] without the quiet topics.
func (c *catchUp) eachBusy(f func(*ledger.Partition)) {
	quiet := c.quiet.now()
	for topic := range c.s.co.View.Topics() {
		if !quiet[topic] {
			c.s.co.View.EachOf(topic, f)
		}
	}
}

// haltQuiet makes the partitions of the quiet topics complete. One that has just changed stops at once instead.
func (c *catchUp) haltQuiet() {
	trimmed := c.s.Host.Trimmed()
	for topic := range c.quiet.now() {
		if c.s.co.View.ClientLocation(c.s.Name).RoleForSeq(c.drained.Seq).Restarts() { // the attempt was given up
			return
		}
		c.s.co.View.EachOf(topic, func(e *ledger.Partition) {
			if p := c.s.Host.Partition(topic, e.Partition); p != nil && c.concerns(e) {
				if done, _ := p.HaltIfCaughtUp(c.drained, Permit{Seq: e.Command.Seq, Trimmed: trimmed[topic]}); !done {
					c.quiet.mu.Lock()
					delete(c.quiet.names, topic)
					c.quiet.mu.Unlock()
					p.Stop()
				}
			}
		})
	}
}
