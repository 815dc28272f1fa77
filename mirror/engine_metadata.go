package mirror

import (
	"maps"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// unfetched returns the addresses of the source's leaders, so that connections can
// be opened ahead of the first fetch. It returns none once the engine has
// metadata.
func (e *Engine) unfetched(c *Cluster) (addrs []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.source != nil {
		return nil
	}
	set := map[string]bool{}
	for topic, t := range c.Topics {
		for p := range t.Partitions {
			if l := c.leader(topic, int32(p)); l.Broker >= 0 {
				set[l.Addr] = true
			}
		}
	}
	return sortedKeys(set)
}

// firstSource gives the engine its first metadata of the source, which saves the
// poller's round trip. It does nothing if the engine already has some.
func (e *Engine) firstSource(c *Cluster) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.source != nil {
		return
	}
	e.source = c
	for k, p := range e.parts {
		if c.Topics[k.Topic] != nil {
			p.setSource(c.leader(k.Topic, k.Partition), true)
		}
	}
	e.route()
}

// distrust drops the metadata of earlier topics of a name, before a partition begins with these ids.
func (e *Engine) distrust(topic string, source, dest ledger.ID) {
	without := func(c *Cluster, id ledger.ID) *Cluster {
		if c == nil || c.Topics[topic] == nil || c.Topics[topic].ID.IsZero() || id.IsZero() || c.Topics[topic].ID == id {
			return c
		}
		next := *c
		next.Topics = maps.Clone(c.Topics)
		delete(next.Topics, topic)
		return &next
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.source, e.dest = without(e.source, source), without(e.dest, dest)
}

// route has the workers follow the newest metadata. mu is held.
func (e *Engine) route() {
	var source, dest map[int32]string
	if e.source != nil {
		source = e.source.Brokers
	}
	if e.dest != nil {
		dest = e.dest.Brokers
	}
	e.workers.SetBrokers(source, dest)
}
