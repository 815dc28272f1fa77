package deletenote

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// hiddenNote holds how long the copy of a deleted topic is hidden from clients before it is deleted too.
var hiddenNote = ledger.Declare[Hidden]("hidden", ledger.PerTopic, "4cfad8c7")

// Hidden is the ledger note with which topics.undo_for hides the copy of a topic that the source has deleted. It has an effect only together
// with the topic's [Deletion], so that it can never hide a later topic of the same name.
type Hidden struct {
	// LocalID and SourceID are those of the Deletion. Its time can't identify it, because two instances may notice a deletion at once.
	LocalID   ledger.ID `json:"here"`
	SourceID  ledger.ID `json:"source"`
	DeletedAt time.Time `json:"deleted_at"`
	Until     time.Time `json:"until"` // when the records are deleted for good
	// Restored is true if an operator has brought the copy back. The note then only keeps Lockstep from hiding the copy again.
	Restored bool `json:"restored,omitempty"`
	// FailedOver is true if an operator has failed the topics around this one over. So clients use this cluster, and may need the name.
	FailedOver bool `json:"failed_over,omitempty"`
}

// Hide returns the note that hides the copy that f describes, until the given time.
func (f Deletion) Hide(until time.Time) Hidden {
	return Hidden{LocalID: f.LocalID, SourceID: f.SourceID, DeletedAt: f.At, Until: until.UTC()}
}

func (h *Hidden) belongsTo(f *Deletion) bool {
	return h.LocalID == f.LocalID && h.SourceID == f.SourceID && h.Until.After(f.At)
}

// Note returns h as a ledger note about the topic.
func (h Hidden) Note(topic string) *ledger.Note { return hiddenNote.New(topic, h) }

// WasHidden reports whether Lockstep has hidden the copy that f describes, even if an operator has brought the copy back since.
func (f Deletion) WasHidden(v ledger.Notes) bool {
	h, err := hiddenNote.Shared(v, f.Topic)
	if err != nil {
		return true // An unreadable note must not be replaced.
	}
	return h != nil && h.belongsTo(&f)
}

// HiddenCopy returns the note that hides a topic's copy, or nil if the topic is not hidden. The caller must not change the note. For a topic
// without such a note, HiddenCopy doesn't allocate. v may be nil.
func HiddenCopy(v ledger.Notes, topic string) *Hidden {
	// If either note is unreadable, the copy stays visible, and nothing deletes it.
	h, _ := hiddenNote.Shared(v, topic)
	if h == nil || h.Restored {
		return nil
	}
	f, _ := note.Shared(v, ledger.PartitionKey(topic, 0))
	switch {
	case f == nil || !h.belongsTo(f):
		return nil // The note is about an earlier deletion.
	case f.CopyGone():
		return nil
	case f.Cause == Disaster:
		return nil // So many topics have vanished after this one that its deletion was probably not intended (M27).
	}
	return h
}

// IsHidden reports whether a topic is the hidden copy of a deleted topic. v may be nil.
func IsHidden(v ledger.Notes, topic string) bool { return HiddenCopy(v, topic) != nil }

// AnyHidden reports whether the ledger may have a hidden copy.
func AnyHidden(v *ledger.View) bool { return hiddenNote.Any(v) }

// HiddenTopics returns the names of the hidden copies, sorted.
func HiddenTopics(v *ledger.View) (topics []string) {
	for _, n := range hiddenNote.All(v) {
		if IsHidden(v, n.ID) {
			topics = append(topics, n.ID)
		}
	}
	return topics
}

// StaysBehind reports whether a partition takes no part in failovers and switches, because its topic is hidden. If a topic is deleted while
// it is being failed over, the failover is carried out all the same, because its caller is waiting for it.
func StaysBehind(v ledger.Notes, p *ledger.Partition) bool {
	return IsHidden(v, p.Topic) && p.Desired() != epoch.StateStopped
}
