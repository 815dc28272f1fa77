package ledger

import (
	"net/url"
	"slices"
)

// touchedNote holds the topics that an instance's clients have written between ARMED and FENCED. Its subject is touched.INSTANCE.
var touchedNote = Declare[Touched]("touched.*", PerInstance, "fb384cb9")

// Touched is a set of topics whose logs clients may have changed through a front. A switch uses it to find the topics that were written
// between the states ARMED and FENCED.
type Touched struct {
	// Seq is the sequence number of the switch's state FENCED. It is set only when the set is stored in the ledger.
	Seq    int64       `json:"seq,omitempty"`
	Topics []TopicHash `json:"topics,omitempty"` // sorted
	// All means that every topic must be treated as changed. It replaces Topics if the topics are too many or unknown, or if a client has
	// created or deleted a topic.
	All bool `json:"all,omitempty"`
}

// TopicHash is a hash of a topic's name or id, whichever a request contains. Fronts use it to keep track of the topics that clients write
// to, without storing names.
type TopicHash uint64

// HashTopic returns the FNV-1a hash of a topic's name or id. The algorithm is written out here, because it runs for every Produce request
// and must not allocate.
func HashTopic(nameOrID []byte) TopicHash {
	h := TopicHash(14695981039346656037)
	for _, c := range nameOrID {
		h = (h ^ TopicHash(c)) * 1099511628211
	}
	return h
}

// maxTouched is the most topics that a set of written topics ([Touched]) lists. The proxy keeps such a set for each client connection, so
// the limit bounds the proxy's memory. It also keeps the list small enough for a ledger entry, and for a request to the other cluster's
// Lockstep.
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

// Join adds all topics of o to t.
func (t *Touched) Join(o Touched) {
	t.All = t.All || o.All
	for _, h := range o.Topics {
		t.Add(h)
	}
}

// Note returns the set as a ledger entry. An instance stores that entry together with its acknowledgement of the state FENCED.
func (t Touched) Note(mirror, instance string) *Note {
	return touchedNote.With(url.PathEscape(instance)).New(mirror, t)
}

// Touched returns the topics that an instance's clients have written between a switch's states ARMED and FENCED. seq is the sequence number
// of that FENCED state. If the instance has stored no report for seq, the result has All set, which means that any topic may have been
// written.
func (v *View) Touched(mirror, instance string, seq int64) Touched {
	t, err := touchedNote.With(url.PathEscape(instance)).Value(v, mirror)
	t.All = t.All || err != nil || t.Seq != seq
	return t
}
