// Package lossnote distinguishes a disaster on the source from deletions that clients intended, and stores disasters in the ledger.
//
// A mirror can see that something is missing on the source, but not why. So the mirror decides by the amount. If the source loses many
// things of one kind at once, their copies stay on the destination until an operator decides, because they may be the last copies.
package lossnote

import (
	"context"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Window is the period within which several losses on the source are counted together, to decide whether they are a disaster.
const Window = time.Hour

// IsDisaster reports whether a source has lost so many things of one kind, such as topics, that the loss is treated as a disaster. That is
// the case if lost is more than half of all, or if lost is at least ten and at least a tenth of all.
func IsDisaster(lost, all int) bool { return 2*lost > all || (lost >= 10 && 10*lost >= all) }

// Kind is the type of resource in a mass loss on a mirror's source: groups, ACLs, group configs or quotas. The ledger stores one [Loss] for
// each mirror and Kind. Topics and records have no Kind. A lost topic gets its own ledger note, and a partition that has lost records
// becomes FAILED.
type Kind string

// These are the kinds. Each is the plural of a noun.
const (
	Groups Kind = "groups"
	ACLs   Kind = "ACLs"
	// For the next two kinds, a loss counts the affected groups, users or clients, and not their individual values.
	GroupConfigs Kind = "group configs"
	Quotas       Kind = "quotas"
)

// IsMassLoss is like [IsDisaster], but for a [Kind] of resource. Losing one or two is never a mass loss, because such deletions happen in
// daily work.
func IsMassLoss(lost, all int) bool { return lost > 2 && IsDisaster(lost, all) }

// Transient reports whether a topic's application deletes its records as soon as it has read them, as Kafka Streams does.
func Transient(topic string) bool { return strings.HasSuffix(topic, "-repartition") }

// note holds the groups, ACLs, group configs or quotas that a source has lost at once.
var note = ledger.Declare[Loss]("source-loss", ledger.PerMirror, "2414a39")

// offsetsRetention is Kafka's default for offsets.retention.minutes. After this time, the copied offsets of lost groups have expired on the
// destination.
const offsetsRetention = 7 * 24 * time.Hour

// Loss is the ledger note which says that a mirror's source has lost many groups, ACLs, group configs or quotas at once. The mirror keeps
// their copies on the destination until an operator accepts the loss.
type Loss struct {
	Mirror string    `json:"mirror"`
	Kind   Kind      `json:"kind"`
	At     time.Time `json:"at"` // when the loss was noticed
	Count  int       `json:"count"`
	// Example is the name of one of the lost resources, in a form that is safe to display.
	Example string `json:"example"`
	// Accepted is true if an operator has confirmed that the loss was intended.
	Accepted bool `json:"accepted,omitempty"`

	Err error `json:"-"` // set if the note can't be read
}

// id returns the id of a loss note in the ledger. The id begins with the kind. If it began with the mirror's name, it could be mistaken for
// the ledger key of a topic with that name.
func id(mirror string, k Kind) string { return string(k) + ":" + mirror }

// Of returns a mirror's loss note of one kind, or nil. An unreadable note is returned as a loss that no operator has accepted.
func Of(v ledger.Notes, mirror string, k Kind) *Loss {
	l, err := note.Get(v, id(mirror, k))
	if err != nil {
		return &Loss{Mirror: mirror, Kind: k, At: time.Now().UTC(), Err: err}
	}
	return l
}

// MustKeep reports whether the destination must keep the copies of resources that are missing on the source. Once a loss is stored in the
// ledger, the copies must stay until an operator accepts the loss, even if only a few are still missing.
func MustKeep(v ledger.Notes, mirror string, k Kind, lost, all int) bool {
	if known := Of(v, mirror, k); known != nil {
		return !known.Accepted
	}
	return IsMassLoss(lost, all)
}

// Undecided returns a mirror's losses about which no operator has decided.
func Undecided(v ledger.Notes, mirror string, now time.Time) (open []*Loss) {
	for _, k := range []Kind{Groups, ACLs, GroupConfigs, Quotas} {
		switch l := Of(v, mirror, k); {
		case l == nil || l.Accepted:
			// Nothing was lost, or an operator has accepted the loss.
		case k == Groups && now.Sub(l.At) >= offsetsRetention:
			// The lost groups' offsets have expired on the destination too, so nothing is left to decide.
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

// Clear removes a mirror's loss note of one kind.
func Clear(ctx context.Context, w *ledger.Writer, mirror string, k Kind) error {
	return w.PutNotes(ctx, note.Tombstone(id(mirror, k)))
}
