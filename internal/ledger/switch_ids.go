package ledger

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/producers"
)

// These notes let clients move from the source to this cluster.
var (
	// TopicIDNote holds the topic id that clients see.
	TopicIDNote = Declare[ID]("topic-id", PerTopic, "9fd705b")
	// ProducersNote holds the source's producers at a stop.
	ProducersNote = Declare[producers.Stop]("producers", PerPartition, "9fd705b")
)

// moves holds those notes decoded, so that the proxy's event loops parse nothing.
type moves struct {
	shown    sync.Map     // topic → ID
	stops    sync.Map     // record key → *producers.Stop
	lastStop atomic.Int64 // in ms
	detached detachments
	fills    fills
}

// noted applies a note, or its removal if n is nil. If the note is unreadable, the previous one stays in use. v.mu is
// held.
func (v *View) noted(k noteKey, n *Note) {
	var err error
	switch k.subject {
	case TopicIDNote.name:
		err = v.index.show(k.id, n)
	case DetachedNote.name:
		err = v.index.moves.detached.noted(k.id, n)
	case FillNote.name:
		err = v.index.moves.fills.noted(k.id, n)
	case ProducersNote.name:
		err = v.index.moves.stopped(k.id, n)
	}
	if err != nil {
		v.markBroken(n.Key(), err)
		v.log.Error("ledger entry can't be read", "key", n.Key(), "err", err)
	}
}

func (x *index) show(topic string, n *Note) error {
	found, err := TopicIDNote.Read(n)
	if err != nil {
		return err
	}
	id := *cmp.Or(found, &ID{})
	x.aliases.replace(x.moves.shownID(topic), id, topic)
	if id.IsZero() {
		x.moves.shown.Delete(topic)
	} else {
		x.moves.shown.Store(topic, id)
	}
	return nil
}

func (m *moves) shownID(topic string) ID {
	found, _ := m.shown.Load(topic)
	id, _ := found.(ID)
	return id
}

func (m *moves) stopped(key string, n *Note) error {
	if n == nil {
		m.stops.Delete(key)
		return nil
	}
	s, err := ProducersNote.Read(n)
	if err != nil {
		return err
	}
	if err := s.Producers.Check(); err != nil {
		return err
	}
	if DrillTopic(key) {
		return nil // no client moves in a drill, and the proxy must go on fencing the members of real groups
	}
	m.stops.Store(key, s)
	m.lastStop.Store(max(m.lastStop.Load(), s.At.UnixMilli()))
	return nil
}

// TopicIDs are the ids of a mirror topic.
type TopicIDs struct {
	Own   ID // the brokers' id; zero while no record names it
	Shown ID // the id that clients see; zero if they see Own
}

// TopicIDs returns a topic's ids. Both are zero unless it is a mirror topic.
func (v *View) TopicIDs(topic string) (ids TopicIDs) {
	if !v.Topic(topic) {
		return ids
	}
	if own := v.index.topic(topic).own.Load(); own != nil {
		if _, named := v.index.byID(*own); named {
			ids.Own = *own
		}
	}
	ids.Shown = v.index.moves.shownID(topic)
	return ids
}

// OwnID translates a topic id that a client saw through this cluster's Lockstep into the brokers' id (W1).
func (v *View) OwnID(topic string, seen ID) ID {
	if ids := v.TopicIDs(topic); !seen.IsZero() && seen == ids.Shown {
		return ids.Own
	}
	return seen
}

// TopicByAlias finds a mirror topic by the id that is shown for it or by its
// source's id.
func (v *View) TopicByAlias(id [16]byte) (string, bool) {
	topic, ok := v.index.aliases.topic(id)
	return topic, ok && v.Topic(topic)
}

// StopOf returns the producers that were noted at the latest stop of r's partition. It returns nil if the note is
// missing or belongs to an earlier stop.
func (v *View) StopOf(r *Record) *producers.Stop {
	found, _ := v.index.moves.stops.Load(r.Key())
	s, _ := found.(*producers.Stop)
	if s == nil || s.Lineage != r.Lineage || s.Generation != r.Log.LastGen {
		return nil
	}
	return s
}

// Stops yields [View.StopOf] of every partition that has one.
func (v *View) Stops(yield func(*producers.Stop) bool) {
	more := true
	v.Each(func(p *Partition) {
		if more && p.Record != nil {
			if s := v.StopOf(p.Record); s != nil {
				more = yield(s)
			}
		}
	})
}

// StoppedWithin reports whether a partition was stopped less than d ago, or a switch has decided to stop it. It reads
// no clock while none was ever stopped.
func (v *View) StoppedWithin(d time.Duration) bool {
	at := max(v.index.moves.lastStop.Load(), v.switches.arrived.Load())
	return at > 0 && time.Since(time.UnixMilli(at)) < d
}
