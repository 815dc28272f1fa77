package deletenote

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// recopyNote holds that a command is about to delete a topic's copy, so that it is mirrored again.
var recopyNote = ledger.Declare[recopy]("recopy", ledger.PerTopic, "aa49c1f2")

// recopy names the copy by the destination's topic id.
type recopy struct {
	Here ledger.ID `json:"here"`
	At   time.Time `json:"at"`
}

// recopyLife is how long the note counts, in case its command has died before the deletion. The mirror notices one far sooner.
const recopyLife = time.Minute

// AnnounceRecopy returns the note that must be stored before a copy is deleted. The mirror notices a deletion only after some
// seconds, and the verdict would vouch for the copy until then.
func AnnounceRecopy(r *ledger.PartitionState, now time.Time) *ledger.Note {
	return recopyNote.New(r.Topic, recopy{Here: r.TopicID, At: now.UTC()})
}

// CallOffRecopy returns the deletion of that note.
func CallOffRecopy(topic string) *ledger.Note { return recopyNote.Tombstone(topic) }

// Recopied reports whether a command may have just deleted a copy, so that the verdict must not vouch for it. r is the ledger's entry for
// one of its partitions.
func Recopied(v *ledger.View, r *ledger.PartitionState, now time.Time) bool {
	n, err := recopyNote.Shared(v, r.Topic)
	if err != nil {
		return true // An announcement that can't be read may be about this copy.
	}
	// n is nil if no deletion is announced. Another topic id means that r is about the new copy already.
	aboutThisCopy := n != nil && n.Here == r.TopicID
	return aboutThisCopy && now.Sub(n.At) < recopyLife
}
