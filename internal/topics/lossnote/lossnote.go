// Package lossnote tells a source's disaster from its clients' wishes, and keeps the note about one.
//
// A mirror sees only that its source lacks something. It can't see why. So it goes by the amount: whatever a source has
// lost much of at once stays here until an operator decides, because the copy may be the last.
package lossnote

import (
	"context"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Window is how close together losses must be noticed to count as one.
const Window = time.Hour

// Much reports whether a source has had a disaster, if lost of all its things of one kind, such as topics, are gone. That is so if they are
// more than half, or at least ten that are also at least a tenth.
func Much(lost, all int) bool { return 2*lost > all || (lost >= 10 && 10*lost >= all) }

// Kind is what a source has lost. Topics and records have no note here: the former have their fate, and partitions that
// lack the latter are FAILED.
type Kind string

// These are the kinds. Each is the plural of a noun.
const (
	Groups Kind = "groups"
	ACLs   Kind = "ACLs"
	// These count entities, however many values each has.
	GroupConfigs Kind = "group configs"
	Quotas       Kind = "quotas"
)

// Several is [Much] for the kinds. One or two of those go in daily work, however few there are.
func Several(lost, all int) bool { return lost > 2 && Much(lost, all) }

// Transient reports whether a topic's application deletes its records as soon as it has read them, as Kafka Streams does.
func Transient(topic string) bool { return strings.HasSuffix(topic, "-repartition") }

// note holds the groups, ACLs, group configs or quotas that a source has lost at once.
var note = ledger.Declare[Loss]("source-loss", ledger.PerMirror, "2414a39")

// groupsLife is Kafka's default of offsets.retention.minutes. The offsets that were kept have expired by then.
const groupsLife = 7 * 24 * time.Hour

// Loss is the note.
type Loss struct {
	Mirror string    `json:"mirror"`
	Kind   Kind      `json:"kind"`
	At     time.Time `json:"at"` // when it was noticed
	Count  int       `json:"count"`
	// Example names one of them, and is safe to show.
	Example string `json:"example"`
	// Accepted says that an operator has called the loss intended.
	Accepted bool `json:"accepted,omitempty"`

	Err error `json:"-"` // the note can't be read
}

// The kind comes first, so that no id begins like the key of a topic that has the mirror's name.
func id(mirror string, k Kind) string { return string(k) + ":" + mirror }

// Of returns a mirror's note of one kind, or nil. One that can't be read counts as a loss that goes on.
func Of(v ledger.Notes, mirror string, k Kind) *Loss {
	l, err := note.Get(v, id(mirror, k))
	if err != nil {
		return &Loss{Mirror: mirror, Kind: k, At: time.Now().UTC(), Err: err}
	}
	return l
}

// Holds reports whether the copies of what a source lacks must stay. Once a loss is noted, they do until an operator
// accepts it, however few they are.
func Holds(v ledger.Notes, mirror string, k Kind, lost, all int) bool {
	if known := Of(v, mirror, k); known != nil {
		return !known.Accepted
	}
	return Several(lost, all)
}

// Open returns a mirror's losses about which no operator has decided.
func Open(v ledger.Notes, mirror string, now time.Time) (open []*Loss) {
	for _, k := range []Kind{Groups, ACLs, GroupConfigs, Quotas} {
		switch l := Of(v, mirror, k); {
		case l == nil || l.Accepted:
			// Nothing was lost, or an operator has called the loss intended.
		case k == Groups && now.Sub(l.At) >= groupsLife:
			// The offsets that were kept have expired, so nothing is left to decide.
		default:
			open = append(open, l)
		}
	}
	return open
}

// Note returns the loss as a ledger entry.
func (l Loss) Note() *ledger.Note { return note.New(id(l.Mirror, l.Kind), l) }

// Put stores the note.
func (l Loss) Put(ctx context.Context, w *ledger.Writer) error {
	return w.PutNotes(ctx, l.Note())
}

// Clear removes a mirror's note of one kind.
func Clear(ctx context.Context, w *ledger.Writer, mirror string, k Kind) error {
	return w.PutNotes(ctx, note.Tombstone(id(mirror, k)))
}
