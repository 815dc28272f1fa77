package ledger

import (
	"hash/maphash"
	"maps"
	"sync"
	"sync/atomic"
)

// partitionIndex is an in-memory index that finds the ledger entries of mirrored partitions by topic name or topic id. Readers take no
// lock, and changes are made under View.mu. Changes stay cheap in a large index. Each topic keeps its partitions in a growing slice, and
// adding or removing a topic or an id copies only one shard of the index.
type partitionIndex struct {
	seed       maphash.Seed
	topics     [indexShards]atomic.Pointer[map[string]*topicSlots]
	ids        topicIDIndex // the destination's own topic ids
	aliases    topicIDIndex // the other ids of the same topics: their ids on the source, and the ids that the proxy shows to clients
	topicCount atomic.Int64 // the number of topics with a ledger entry
	// changes counts the changes of all partitions. The topics' versions come from it, so that none repeats when a name is used again.
	changes uint64

	notes         noteCache
	topicsChanged chan struct{} // signalled by View.NotifyTopicsChanged
	awaited       sync.Map      // the partitions that were passed to View.MarkAwaited
	awaitedWake   chan struct{}
}

const indexShards = 256

// topicSlots holds the in-memory ledger state of one mirrored topic, in a slice that is indexed by partition number and can be read without
// a lock. The slice has nil for a partition without ledger entries.
type topicSlots struct {
	slots   atomic.Pointer[[]atomic.Pointer[partitionSlot]]
	entries atomic.Int32       // the number of partitions with a ledger entry
	version atomic.Uint64      // the result of View.TopicVersion
	ownID   atomic.Pointer[ID] // the destination's topic id, as last stored in a partition's state
}

func newIndex() *partitionIndex {
	x := &partitionIndex{seed: maphash.MakeSeed(), topicsChanged: make(chan struct{}, 1), awaitedWake: make(chan struct{}, 1)}
	for i := range indexShards {
		x.topics[i].Store(&map[string]*topicSlots{})
	}
	return x
}

func (x *partitionIndex) shard(topic string) *atomic.Pointer[map[string]*topicSlots] {
	return &x.topics[maphash.String(x.seed, topic)%indexShards]
}

func (x *partitionIndex) topic(topic string) *topicSlots { return (*x.shard(topic).Load())[topic] }

func (x *partitionIndex) slot(topic string, p int32) *partitionSlot {
	t := x.topic(topic)
	if t == nil {
		return nil
	}
	if slots := *t.slots.Load(); p >= 0 && int(p) < len(slots) {
		return slots[p].Load()
	}
	return nil
}

func (x *partitionIndex) byID(id ID) (string, bool) { return x.ids.topic(id) }

// has reports whether any partition of a topic has a ledger entry.
func (x *partitionIndex) has(topic string) bool {
	t := x.topic(topic)
	return t != nil && t.entries.Load() > 0
}

// each calls f for every partition in the index, in no particular order.
func (x *partitionIndex) each(f func(*partitionSlot)) {
	for i := range indexShards {
		for _, t := range *x.topics[i].Load() {
			slots := *t.slots.Load()
			for p := range slots {
				if sl := slots[p].Load(); sl != nil {
					f(sl)
				}
			}
		}
	}
}

// names returns the topics that have a ledger entry.
func (x *partitionIndex) names() map[string]bool {
	out := map[string]bool{}
	for i := range indexShards {
		for name, t := range *x.topics[i].Load() {
			if t.entries.Load() > 0 {
				out[name] = true
			}
		}
	}
	return out
}

func (x *partitionIndex) add(sl *partitionSlot) {
	t := x.topic(sl.topic)
	if t == nil {
		t = &topicSlots{}
		t.slots.Store(&[]atomic.Pointer[partitionSlot]{})
		sh := x.shard(sl.topic)
		n := maps.Clone(*sh.Load())
		n[sl.topic] = t
		sh.Store(&n)
	}
	slots := *t.slots.Load()
	if need := int(sl.partition) + 1; need > len(slots) {
		grown := make([]atomic.Pointer[partitionSlot], max(need, min(2*len(slots), maxPartition)))
		for i := range slots {
			grown[i].Store(slots[i].Load())
		}
		t.slots.Store(&grown)
		slots = grown
	}
	slots[sl.partition].Store(sl)
}

// dropIfEmpty removes a topic of which the ledger has nothing left. Otherwise each name that was ever used would take memory for good.
func (x *partitionIndex) dropIfEmpty(topic string) {
	t := x.topic(topic)
	if t == nil || t.entries.Load() > 0 {
		return
	}
	slots := *t.slots.Load()
	for i := range slots {
		sl := slots[i].Load()
		if sl != nil && sl.hasCommandOrCheckpoint() {
			return
		}
	}
	sh := x.shard(topic)
	n := maps.Clone(*sh.Load())
	delete(n, topic)
	sh.Store(&n)
}

// update adjusts the index after a partition's snapshot has changed. It reports whether the set of topics or the set of their ids has
// changed.
func (x *partitionIndex) update(sl *partitionSlot, before, after *Partition) (changed bool) {
	t := x.topic(sl.topic)
	x.changes++
	t.version.Store(x.changes)
	if had, has := before != nil, after != nil; had != has {
		switch {
		case has && t.entries.Add(1) == 1:
			x.topicCount.Add(1)
			changed = true
		case had && t.entries.Add(-1) == 0:
			x.topicCount.Add(-1)
			changed = true
		}
	}
	x.aliases.replace(sourceTopicID(before), sourceTopicID(after), sl.topic)
	was := topicID(before)
	is := topicID(after)
	if was != is && !is.IsZero() {
		t.ownID.Store(new(is))
	}
	return x.ids.replace(was, is, sl.topic) || changed
}

func sourceTopicID(p *Partition) ID {
	if p == nil || p.Record == nil {
		return ID{}
	}
	return p.Record.SourceTopicID
}

// topicIDIndex maps Kafka topic ids to the names of mirrored topics, and can be read without a lock. Its zero value is empty.
type topicIDIndex struct {
	shards [indexShards]atomic.Pointer[map[ID]string]
	uses   map[ID]int // how many ledger entries contain each id; guarded by View.mu
}

func (s *topicIDIndex) topic(id ID) (topic string, ok bool) {
	if m := s.shards[id[0]].Load(); m != nil {
		topic, ok = (*m)[id]
	}
	return topic, ok
}

// replace updates the index when the topic id in a ledger entry changes. The arguments are the old id and the new id, and a zero id means
// none. replace reports whether an id was added to the index or removed from it.
func (s *topicIDIndex) replace(was, is ID, topic string) (changed bool) {
	if was == is {
		return false
	}
	added := s.count(is, topic, 1)
	removed := s.count(was, topic, -1)
	return added || removed
}

func (s *topicIDIndex) count(id ID, topic string, by int) (changed bool) {
	if id.IsZero() {
		return false
	}
	if s.uses == nil {
		s.uses = map[ID]int{}
	}
	before := s.uses[id]
	s.uses[id] += by
	if before > 0 && s.uses[id] > 0 {
		return false
	}
	next := map[ID]string{}
	if m := s.shards[id[0]].Load(); m != nil {
		next = maps.Clone(*m)
	}
	if before == 0 {
		next[id] = topic
	} else {
		delete(next, id)
		delete(s.uses, id)
	}
	s.shards[id[0]].Store(&next)
	return true
}
