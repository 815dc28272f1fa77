package ledger

import (
	"sync"
	"sync/atomic"
)

// These notes belong to topics that leave Lockstep (package detach).
const (
	// SubjectDetached notes hold a [Detachment]. Their id is the topic.
	SubjectDetached = "detached"
	// SubjectRewritten notes hold a [Rewrite]. Their id is the [RecordKey].
	SubjectRewritten = "rewritten"
)

// DetachStep says how far a topic is on its way out. In every step the proxy refuses reads and commits, because a
// request doesn't show whether its offset is the source's or the brokers'.
type DetachStep string

// These are the steps. A topic that is attached has none.
const (
	Detaching   DetachStep = "detaching"   // the groups' offsets are being translated
	Rewriting   DetachStep = "rewriting"   // the log is being copied, so writes wait too
	Detached    DetachStep = "detached"    // the groups have the brokers' offsets
	Reattaching DetachStep = "reattaching" // the groups are getting their old offsets back
)

// Detachment is the state of a topic that has left Lockstep or is leaving it.
type Detachment struct {
	Step    DetachStep `json:"step"`
	TopicID ID         `json:"topicId"` // a later topic of the same name is not detached
	Run     string     `json:"run"`     // the command at work; one that reads another's name here gives up
	// Configs holds the original values of the topic configs that a rewrite changes. "" stands for one that was not set.
	Configs map[string]string `json:"configs,omitempty"`
}

// Rewrite names a log whose mirrored span may hold records that clients wrote here. It lapses with the next start,
// which opens a new generation.
type Rewrite struct {
	Lineage string `json:"lineage"`
	Gen     int16  `json:"gen"`
}

// detachments holds those notes decoded, so that the proxy's event loops parse nothing.
type detachments struct {
	topics sync.Map // topic → *Detachment
	count  atomic.Int64
}

// noted applies a note, or its removal if n is nil. A note that can't be read closes its topic to all clients.
func (ds *detachments) noted(topic string, n *Note) error {
	if n == nil {
		if _, had := ds.topics.LoadAndDelete(topic); had {
			ds.count.Add(-1)
		}
		return nil
	}
	d := &Detachment{}
	err := n.Read(d)
	if err != nil {
		d = &Detachment{Step: Rewriting}
	}
	if _, had := ds.topics.Swap(topic, d); !had {
		ds.count.Add(1)
	}
	return err
}

// AnyDetached reports whether any topic may have a [Detachment].
func (v *View) AnyDetached() bool { return v.index.moves.detached.count.Load() > 0 }

// Detachment returns a mirror topic's state. Its Step is empty while the topic is attached.
func (v *View) Detachment(topic string) Detachment {
	if !v.AnyDetached() || !v.Topic(topic) {
		return Detachment{}
	}
	found, _ := v.index.moves.detached.topics.Load(topic)
	d, ok := found.(*Detachment)
	if !ok || !d.TopicID.IsZero() && d.TopicID != v.TopicIDs(topic).Own {
		return Detachment{}
	}
	return *d
}

// Rewritten reports whether a partition was rewritten since its stop. Its open span then no longer begins at the first
// record that clients wrote here.
func (v *View) Rewritten(topic string, partition int32) bool {
	n, p := v.Note(SubjectRewritten, RecordKey(topic, partition)), v.Partition(topic, partition)
	if n == nil || p == nil || p.Record == nil {
		return false
	}
	var r Rewrite
	return n.Read(&r) != nil || r == Rewrite{Lineage: p.Record.Lineage, Gen: p.Log.LastGen}
}
