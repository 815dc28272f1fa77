package deletenote

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// recopyNote holds the announcement that a command will delete a topic's copy. The topic is then mirrored again.
var recopyNote = ledger.Declare[recopy]("recopy", ledger.PerTopic, "aa49c1f2")

// recopy is the ledger note by which a command announces that it will delete a topic's copy, so that the topic is mirrored again from the
// beginning. The note identifies the copy by its topic id on the destination.
type recopy struct {
	LocalID ledger.ID `json:"here"`
	At      time.Time `json:"at"`
}

// recopyTTL is how long a ledger entry stays valid in which `lockstep recopy` announces that it will delete a topic's copy. The entry must
// expire, because the command may die before it deletes the copy. The mirror notices a deletion in much less time.
const recopyTTL = time.Minute

// AnnounceRecopy returns the ledger note that a command must store before it deletes a topic's copy. The mirror needs some seconds to
// notice a deletion. Without the note, the verdict would report the copy as usable during that time.
func AnnounceRecopy(r *ledger.PartitionState, now time.Time) *ledger.Note {
	return recopyNote.New(r.Topic, recopy{LocalID: r.TopicID, At: now.UTC()})
}

// CancelRecopy returns a tombstone that withdraws the ledger entry in which `lockstep recopy` has announced that it will delete a topic's
// copy.
func CancelRecopy(topic string) *ledger.Note { return recopyNote.Tombstone(topic) }

// Recopied reports whether `lockstep recopy` has recently announced in the ledger that it will delete a topic's copy, so that the topic is
// copied again. The copy may already be gone, so the verdict must not report it as usable. r is the ledger's state of one of the topic's
// partitions.
func Recopied(v *ledger.View, r *ledger.PartitionState, now time.Time) bool {
	n, err := recopyNote.Shared(v, r.Topic)
	if err != nil {
		return true // The unreadable ledger entry may announce the deletion of this copy.
	}
	// n is nil if no command has announced a deletion. If the topic ids differ, the announced deletion is over, and r describes the new
	// copy.
	aboutThisCopy := n != nil && n.LocalID == r.TopicID
	return aboutThisCopy && now.Sub(n.At) < recopyTTL
}
