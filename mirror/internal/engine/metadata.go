package engine

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
)

// LeadersToDial returns the addresses of the source's leaders in c, so that connections can be opened before the first fetch. It returns
// nil once the engine has metadata of the source.
func (e *Engine) LeadersToDial(c *Cluster) (addrs []string) {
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

// InitSource gives the engine its first metadata of the source, so that the engine need not wait for the first metadata poll. It does
// nothing if the engine already has metadata of the source.
func (e *Engine) InitSource(c *Cluster) {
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
	e.updateWorkers()
}

// DropStaleTopic removes a topic from the engine's metadata of each cluster in which the topic's id differs from the given id. Such
// metadata describes an earlier topic with the same name. Call it before adding a partition with these topic ids.
func (e *Engine) DropStaleTopic(topic string, source, dest ledger.ID) {
	without := func(c *Cluster, id ledger.ID) *Cluster {
		if c == nil || c.Topics[topic] == nil || !knownToDiffer(c.Topics[topic].ID, id) {
			return c // The metadata lacks the topic, or the topic's id is the same or unknown.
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

// applyMetadata merges the newer metadata c into known, and calls set with each partition's leader. Inactive partitions are skipped unless
// the metadata has changed. The caller holds mu.
func (e *Engine) applyMetadata(known **Cluster, c *Cluster, set func(*Partition, conns.Leader)) {
	was := *known
	parts := e.Active()
	*known = was.merge(c)
	same := was.equal(*known)
	if !same {
		parts = slices.Collect(maps.Values(e.parts))
	}
	for _, p := range parts {
		if c.Covers(p.topic) {
			set(p, c.Leader(p.topic, p.partition))
		}
	}
	if !same {
		e.updateWorkers()
	}
}

// Topics returns the topics of which the engine runs at least one partition.
func (e *Engine) Topics() []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.Collect(maps.Keys(e.topics))
}

// updateWorkers gives the fetchers and writers the newest broker addresses. The caller holds mu.
func (e *Engine) updateWorkers() {
	var source, dest map[int32]string
	if e.source != nil {
		source = e.source.Brokers
	}
	if e.dest != nil {
		dest = e.dest.Brokers
	}
	e.workers.SetBrokers(source, dest)
}

// Cluster is a snapshot of a Kafka cluster's metadata: its brokers, topics and partition leaders. An engine uses it to find the brokers to
// fetch from and to write to. A snapshot must not be changed after it was passed to an engine.
type Cluster struct {
	Brokers map[int32]string // node id -> host:port
	Topics  map[string]*TopicMeta
	// TopicErrors holds the topics for which the cluster returned an error. The previous metadata of these topics stays in use.
	TopicErrors map[string]error
	// Only is the set of topics that a partial snapshot covers. All other topics keep their previous metadata. In a full snapshot, the set
	// is nil.
	Only map[string]bool
}

// merge returns the metadata that results from applying the snapshot newer to c.
func (c *Cluster) merge(newer *Cluster) *Cluster {
	if c == nil || newer == nil || newer.Only == nil {
		return newer
	}
	sum := &Cluster{Brokers: newer.Brokers, Topics: c.Topics, TopicErrors: c.TopicErrors, Only: c.Only}
	if len(newer.Only) > 0 {
		sum.Topics = overlay(c.Topics, newer.Topics, newer.Only)
		sum.TopicErrors = overlay(c.TopicErrors, newer.TopicErrors, newer.Only)
	}
	return sum
}

// overlay returns a copy of old, without the entries for keys, and with all entries of newer added.
func overlay[V any](old, newer map[string]V, keys map[string]bool) map[string]V {
	out := make(map[string]V, len(old))
	maps.Copy(out, old)
	for k := range keys {
		delete(out, k)
	}
	maps.Copy(out, newer)
	return out
}

// equal reports whether two snapshots have the same brokers, topics and leaders, and errors for the same topics. It returns false if either
// snapshot is nil, so that the first snapshot is applied to all partitions.
func (c *Cluster) equal(o *Cluster) bool {
	if c == nil || o == nil {
		return false
	}
	return maps.Equal(c.Brokers, o.Brokers) &&
		maps.EqualFunc(c.TopicErrors, o.TopicErrors, func(error, error) bool { return true }) &&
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

// Covers reports whether the snapshot has reliable information about a topic. That information may be that the topic doesn't exist.
func (c *Cluster) Covers(topic string) bool {
	if c == nil || c.TopicErrors[topic] != nil {
		return false // There is no snapshot, or the cluster has returned an error for the topic.
	}
	// A snapshot of only some topics says nothing about the others.
	return c.Only == nil || c.Only[topic]
}

// TopicMeta is the metadata of one topic in a [Cluster] snapshot: the topic's id and its partitions' leaders. ID is zero if the cluster has
// no topic ids.
type TopicMeta struct {
	ID         ledger.ID
	Partitions []PartitionMeta // indexed by partition number
}

// PartitionMeta is the metadata of one partition in a [Cluster] snapshot: the leader's broker id and the leader epoch. Each is -1 if
// unknown.
type PartitionMeta struct {
	Leader int32
	Epoch  int32
}

// Leader returns a partition's leader, with its address and leader epoch.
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
