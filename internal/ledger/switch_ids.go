package ledger

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/producers"
)

// These ledger notes let running clients move from the source to this cluster.
var (
	// TopicIDNote holds the topic id that clients see.
	TopicIDNote = Declare[ID]("topic-id", PerTopic, "9fd705b")
	// ProducersNote holds the state of the source's producers at a failover.
	ProducersNote = Declare[producers.FailoverState]("producers", PerPartition, "9fd705b")
)

// noteCache keeps some ledger entries in decoded form, so that the proxy doesn't have to parse JSON for clients' requests. It contains:
//
//   - the topic ids that clients see
//   - the producers' states at a failover
//   - the states of detaches and fills
type noteCache struct {
	shownIDs           sync.Map     // topic → ID
	failoverProducers  sync.Map     // PartitionKey → the producers' states at the failover
	lastFailoverMillis atomic.Int64 // the time of the latest failover, in Unix ms
	detached           detachmentCache
	fills              fillCache
}

// cacheNote updates the cache of decoded entries with n, or with the entry's removal if n is nil. If n is unreadable, the entry's previous
// value stays in use. The exception is an unreadable state of a detach ([Detachment]), after which the proxy refuses reads and writes of
// that topic. The caller holds v.mu.
func (v *View) cacheNote(k noteKey, n *Note) {
	var err error
	switch k.subject {
	case TopicIDNote.name:
		err = v.index.applyShownID(k.id, n)
	case DetachedNote.name:
		err = v.index.notes.detached.apply(k.id, n)
	case FillNote.name:
		err = v.index.notes.fills.apply(k.id, n)
	case ProducersNote.name:
		err = v.index.notes.applyProducers(k.id, n)
	}
	if err != nil {
		v.markUnreadable(n.Key(), err)
		v.log.Error("ledger entry can't be read", "key", n.Key(), "err", err)
	}
}

func (x *partitionIndex) applyShownID(topic string, n *Note) error {
	found, err := TopicIDNote.Read(n)
	if err != nil {
		return err
	}
	id := *cmp.Or(found, &ID{})
	x.aliases.replace(x.notes.shownID(topic), id, topic)
	if id.IsZero() {
		x.notes.shownIDs.Delete(topic)
	} else {
		x.notes.shownIDs.Store(topic, id)
	}
	return nil
}

func (m *noteCache) shownID(topic string) ID {
	found, _ := m.shownIDs.Load(topic)
	id, _ := found.(ID)
	return id
}

func (m *noteCache) applyProducers(key string, n *Note) error {
	if n == nil {
		m.failoverProducers.Delete(key)
		return nil
	}
	s, err := ProducersNote.Read(n)
	if err != nil {
		return err
	}
	if err := s.Producers.Validate(); err != nil {
		return err
	}
	if IsDrillTopic(key) {
		// No client moves in a drill, so a drill must not count as a failover. For a while after a failover, the proxy replaces errors such
		// as FENCED_INSTANCE_ID, so that moved consumers rejoin their groups. A drill must not cause that for real groups.
		return nil
	}
	m.failoverProducers.Store(key, s)
	m.lastFailoverMillis.Store(max(m.lastFailoverMillis.Load(), s.At.UnixMilli()))
	return nil
}

// TopicIDs holds the two Kafka topic ids of a mirrored topic: the id that this cluster's brokers use, and the id that the proxy shows to
// clients in its place.
type TopicIDs struct {
	Own   ID // the brokers' id; zero if the ledger doesn't have it
	Shown ID // the id that clients see; zero if they see Own
}

// TopicIDs returns a topic's ids. Both are zero unless the topic is mirrored.
func (v *View) TopicIDs(topic string) (ids TopicIDs) {
	t := v.index.topic(topic)
	if t == nil || t.entries.Load() == 0 {
		return ids
	}
	if own := t.ownID.Load(); own != nil {
		if _, named := v.index.byID(*own); named {
			ids.Own = *own
		}
	}
	ids.Shown = v.index.notes.shownID(topic)
	return ids
}

// OwnID returns the brokers' id of a topic, given the id that a client has seen. The proxy may show clients another id than the brokers',
// so that the topic keeps its id when the clients move here from the source (W1).
func (v *View) OwnID(topic string, seen ID) ID {
	if ids := v.TopicIDs(topic); !seen.IsZero() && seen == ids.Shown {
		return ids.Own
	}
	return seen
}

// TopicByAlias finds a mirrored topic by the topic id that clients see, or by its topic id on the source.
func (v *View) TopicByAlias(id [16]byte) (string, bool) {
	topic, ok := v.index.aliases.topic(id)
	return topic, ok && v.HasTopic(topic)
}

// FailoverProducers returns the producers' states that were stored in the ledger at the latest failover of r's partition. It returns nil if
// no states are stored, or if they belong to an earlier failover.
func (v *View) FailoverProducers(r *PartitionState) *producers.FailoverState {
	found, _ := v.index.notes.failoverProducers.Load(r.Key())
	s, _ := found.(*producers.FailoverState)
	if s == nil || s.Lineage != r.Lineage || s.Generation != r.Log.LastGen {
		return nil
	}
	return s
}

// EachFailoverProducers yields the result of [View.FailoverProducers] for every partition where it is not nil.
func (v *View) EachFailoverProducers(yield func(*producers.FailoverState) bool) {
	more := true
	v.Each(func(p *Partition) {
		if more && p.Record != nil {
			if s := v.FailoverProducers(p.Record); s != nil {
				more = yield(s)
			}
		}
	})
}

// ClientsMovedWithin reports whether clients may have moved to this cluster less than d ago. That is so if, in that time, any partition was
// failed over or a switch decided to fail partitions over. It reads the clock only if one of these has ever happened.
func (v *View) ClientsMovedWithin(d time.Duration) bool {
	at := max(v.index.notes.lastFailoverMillis.Load(), v.switches.lastInboundMillis.Load())
	return at > 0 && time.Since(time.UnixMilli(at)) < d
}
