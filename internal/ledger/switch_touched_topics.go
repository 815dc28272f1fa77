package ledger

import (
	"net/url"
	"slices"
)

// touchedNote holds what an instance's clients have written between ARMED and the fence. Its subject is touched.INSTANCE.
var touchedNote = Declare[Touched]("touched.*", PerInstance, "fb384cb9")

// Touched names the topics whose logs clients may have changed.
type Touched struct {
	Seq    int64       `json:"seq,omitempty"`    // of the state behind the fence, in a note
	Topics []TopicHash `json:"topics,omitempty"` // sorted
	// All replaces them if they are too many or not known, or if a client has created or deleted any.
	All bool `json:"all,omitempty"`
}

// TopicHash stands for a topic's name or id, whichever a request has.
type TopicHash uint64

// HashTopic is FNV-1a. It is written out, because every Produce takes it and must not allocate.
func HashTopic(nameOrID []byte) TopicHash {
	h := TopicHash(14695981039346656037)
	for _, c := range nameOrID {
		h = (h ^ TopicHash(c)) * 1099511628211
	}
	return h
}

// maxTouched bounds a connection's memory, and keeps the list within a note and a peer's request.
const maxTouched = 2048

// Add adds one topic.
func (t *Touched) Add(h TopicHash) {
	switch i, found := slices.BinarySearch(t.Topics, h); {
	case found, t.All:
	case len(t.Topics) == maxTouched:
		t.Topics = nil
		t.All = true
	default:
		t.Topics = slices.Insert(t.Topics, i, h)
	}
}

// Join adds all that o names.
func (t *Touched) Join(o Touched) {
	t.All = t.All || o.All
	for _, h := range o.Topics {
		t.Add(h)
	}
}

// Note makes the note that goes with an instance's acknowledgement of a fence.
func (t Touched) Note(mirror, instance string) *Note {
	return touchedNote.With(url.PathEscape(instance)).New(mirror, t)
}

// Touched returns what an instance has noted for the fence with a number. Without such a note, that is everything.
func (v *View) Touched(mirror, instance string, seq int64) Touched {
	t, err := touchedNote.With(url.PathEscape(instance)).Value(v, mirror)
	t.All = t.All || err != nil || t.Seq != seq
	return t
}
