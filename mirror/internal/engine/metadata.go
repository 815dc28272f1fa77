package engine

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
)

// Unfetched returns the addresses of the source's leaders, so that connections can
// be opened ahead of the first fetch. It returns none once the engine has
// metadata.
func (e *Engine) Unfetched(c *Cluster) (addrs []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.source != nil {
		return nil
	}
	set := map[string]bool{}
	for topic, t := range c.Topics {
		for p := range t.Partitions {
			if l := c.Leader(topic, int32(p)); l.Broker >= 0 {
				set[l.Addr] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(set))
}

// FirstSource gives the engine its first metadata of the source, which saves the
// poller's round trip. It does nothing if the engine already has some.
func (e *Engine) FirstSource(c *Cluster) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.source != nil {
		return
	}
	e.source = c
	for k, p := range e.parts {
		if c.Topics[k.Topic] != nil {
			p.setSource(c.Leader(k.Topic, k.Partition), true)
		}
	}
	e.route()
}

// Distrust drops the metadata of earlier topics of a name, before a partition begins with these ids.
func (e *Engine) Distrust(topic string, source, dest ledger.ID) {
	without := func(c *Cluster, id ledger.ID) *Cluster {
		if c == nil || c.Topics[topic] == nil || !knownToDiffer(c.Topics[topic].ID, id) {
			return c // The metadata lacks the topic, or its id doesn't prove it to be an earlier one.
		}
		next := *c
		next.Topics = maps.Clone(c.Topics)
		delete(next.Topics, topic)
		return &next
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.source = without(e.source, source)
	e.dest = without(e.dest, dest)
}

// follow takes newer metadata of a cluster. Quiet partitions hear of it only if something has changed. mu is held.
func (e *Engine) follow(known **Cluster, c *Cluster, set func(*Partition, conns.Leader)) {
	was := *known
	parts := e.Active()
	*known = was.with(c)
	same := was.equal(*known)
	if !same {
		parts = slices.Collect(maps.Values(e.parts))
	}
	for _, p := range parts {
		if c.Sure(p.topic) {
			set(p, c.Leader(p.topic, p.partition))
		}
	}
	if !same {
		e.route()
	}
}

// Topics returns the topics of which partitions run here.
func (e *Engine) Topics() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Collect(maps.Keys(e.topics))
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

// Cluster is a snapshot of a cluster's metadata. It is not changed after it
// was handed over.
type Cluster struct {
	Brokers map[int32]string // node id -> host:port
	Topics  map[string]*TopicMeta
	// Unsure holds the topics for which the cluster returned an error. Their previous
	// metadata stays in use.
	Unsure map[string]error
	// Only holds the topics that were asked for, if the others are to stay as they were. It is nil otherwise.
	Only map[string]bool
}

// with returns what is known after a newer snapshot.
func (c *Cluster) with(newer *Cluster) *Cluster {
	if c == nil || newer == nil || newer.Only == nil {
		return newer
	}
	sum := &Cluster{Brokers: newer.Brokers, Topics: c.Topics, Unsure: c.Unsure, Only: c.Only}
	if len(newer.Only) > 0 {
		sum.Topics = overlay(c.Topics, newer.Topics, newer.Only)
		sum.Unsure = overlay(c.Unsure, newer.Unsure, newer.Only)
	}
	return sum
}

// overlay returns a copy of old in which some keys are as in newer.
func overlay[V any](old, newer map[string]V, keys map[string]bool) map[string]V {
	out := make(map[string]V, len(old))
	maps.Copy(out, old)
	for k := range keys {
		delete(out, k)
	}
	maps.Copy(out, newer)
	return out
}

// equal reports whether two snapshots have the same brokers, topics and leaders, and errors for the same topics. A missing snapshot equals
// none, so that all partitions hear of the first one.
func (c *Cluster) equal(o *Cluster) bool {
	if c == nil || o == nil {
		return false
	}
	return maps.Equal(c.Brokers, o.Brokers) &&
		maps.EqualFunc(c.Unsure, o.Unsure, func(error, error) bool { return true }) &&
		maps.EqualFunc(c.Topics, o.Topics, func(a, b *TopicMeta) bool {
			if a == b {
				return true
			}
			if a == nil || b == nil {
				return false
			}
			return a.ID == b.ID && slices.Equal(a.Partitions, b.Partitions)
		})
}

// Sure reports whether the snapshot is reliable for a topic, which may mean that
// the topic does not exist.
func (c *Cluster) Sure(topic string) bool {
	if c == nil || c.Unsure[topic] != nil {
		return false // There is no snapshot, or the cluster has returned an error for the topic.
	}
	// A snapshot of only some topics says nothing about the others.
	return c.Only == nil || c.Only[topic]
}

// TopicMeta is one topic of a Cluster. ID is zero when the cluster has no
// topic ids.
type TopicMeta struct {
	ID         ledger.ID
	Partitions []PartitionMeta // by partition
}

// PartitionMeta is a partition's leader and its epoch. Each is -1 if unknown.
type PartitionMeta struct {
	Leader int32
	Epoch  int32
}

// Leader returns who leads a partition.
func (c *Cluster) Leader(topic string, p int32) conns.Leader {
	l := conns.NoLeader()
	if c == nil {
		return l
	}
	t := c.Topics[topic]
	if t == nil || int(p) >= len(t.Partitions) {
		return l
	}
	m := t.Partitions[p]
	l.Known = true
	l.ID = t.ID
	l.Broker = m.Leader
	l.Epoch = m.Epoch
	l.Addr = c.Brokers[m.Leader]
	if l.Addr == "" {
		l.Broker = -1
	}
	return l
}

// SourceMetadata returns the newest metadata of the source, or nil.
func (e *Engine) SourceMetadata() *Cluster {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.source
}
