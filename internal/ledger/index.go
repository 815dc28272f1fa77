package ledger

import (
	"hash/maphash"
	"maps"
	"sync"
	"sync/atomic"
)

// index finds the slots of mirror partitions. Readers take no lock, and the view changes it under View.mu. Changes stay
// cheap in a large index, because a topic's partitions lie in a growing slice, and adding or removing a topic or id
// copies only one shard.
type index struct {
	seed    maphash.Seed
	topics  [indexShards]atomic.Pointer[map[string]*topicSlots]
	ids     idSet        // the destination's own topic ids
	aliases idSet        // the sources' topic ids, and those that are shown
	shown   atomic.Int64 // topics with an entry

	moves  moves
	nudged chan struct{} // see View.Nudge
	wanted sync.Map      // the keys that View.Want has noted
	wants  chan struct{}
}

const indexShards = 256

// topicSlots are a topic's slots by partition; nil where there is none.
type topicSlots struct {
	slots   atomic.Pointer[[]atomic.Pointer[slot]]
	entries atomic.Int32       // partitions with an entry
	version atomic.Uint64      // see View.TopicVersion
	own     atomic.Pointer[ID] // the id that a record last named as the destination's
}

func newIndex() *index {
	x := &index{seed: maphash.MakeSeed(), nudged: make(chan struct{}, 1), wants: make(chan struct{}, 1)}
	for i := range indexShards {
		x.topics[i].Store(&map[string]*topicSlots{})
	}
	return x
}

func (x *index) shard(topic string) *atomic.Pointer[map[string]*topicSlots] {
	return &x.topics[maphash.String(x.seed, topic)%indexShards]
}

func (x *index) topic(topic string) *topicSlots { return (*x.shard(topic).Load())[topic] }

func (x *index) slot(topic string, p int32) *slot {
	t := x.topic(topic)
	if t == nil {
		return nil
	}
	if slots := *t.slots.Load(); p >= 0 && int(p) < len(slots) {
		return slots[p].Load()
	}
	return nil
}

func (x *index) byID(id ID) (string, bool) { return x.ids.topic(id) }

// has reports whether a topic has an entry.
func (x *index) has(topic string) bool {
	t := x.topic(topic)
	return t != nil && t.entries.Load() > 0
}

// each calls f for every slot, in no order.
func (x *index) each(f func(*slot)) {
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

// names are the topics with an entry.
func (x *index) names() map[string]bool {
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

func (x *index) add(sl *slot) {
	t := x.topic(sl.topic)
	if t == nil {
		t = &topicSlots{}
		t.slots.Store(&[]atomic.Pointer[slot]{})
		sh := x.shard(sl.topic)
		n := maps.Clone(*sh.Load())
		n[sl.topic] = t
		sh.Store(&n)
	}
	slots := *t.slots.Load()
	if need := int(sl.partition) + 1; need > len(slots) {
		grown := make([]atomic.Pointer[slot], max(need, min(2*len(slots), maxPartition)))
		for i := range slots {
			grown[i].Store(slots[i].Load())
		}
		t.slots.Store(&grown)
		slots = grown
	}
	slots[sl.partition].Store(sl)
}

// moved updates the index after a slot's snapshot has changed. It reports whether the set of topics or of their ids has
// changed.
func (x *index) moved(sl *slot, before, after *Partition) (changed bool) {
	t := x.topic(sl.topic)
	t.version.Add(1)
	if had, has := before != nil, after != nil; had != has {
		switch {
		case has && t.entries.Add(1) == 1:
			x.shown.Add(1)
			changed = true
		case had && t.entries.Add(-1) == 0:
			x.shown.Add(-1)
			changed = true
		}
	}
	x.aliases.replace(sourceTopicID(before), sourceTopicID(after), sl.topic)
	was := topicID(before)
	is := topicID(after)
	if was != is && !is.IsZero() {
		t.own.Store(new(is))
	}
	return x.ids.replace(was, is, sl.topic) || changed
}

func sourceTopicID(p *Partition) ID {
	if p == nil || p.Record == nil {
		return ID{}
	}
	return p.Record.SourceTopicID
}

// idSet finds topics by id. Its zero value is empty.
type idSet struct {
	shards [indexShards]atomic.Pointer[map[ID]string]
	uses   map[ID]int // how many entries name an id; guarded by the view's lock
}

func (s *idSet) topic(id ID) (topic string, ok bool) {
	if m := s.shards[id[0]].Load(); m != nil {
		topic, ok = (*m)[id]
	}
	return topic, ok
}

// replace records that an entry now names another id, and reports whether the set has changed. A zero id stands for
// none.
func (s *idSet) replace(was, is ID, topic string) (changed bool) {
	if was == is {
		return false
	}
	added := s.count(is, topic, 1)
	removed := s.count(was, topic, -1)
	return added || removed
}

func (s *idSet) count(id ID, topic string, by int) (changed bool) {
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
