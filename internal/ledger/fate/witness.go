package fate

import (
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// A mirror can't tell a topic that a client has deleted from one that the source has lost. A front can, because the
// request and the broker's consent pass through it. It says so in a note, whose value is the time.
const subjectWitness = "client-deleted"

// witnessLife is how long such a note stays. It must outlive its topic, because the Lockstep on the other cluster reads
// it too, and that one may be down for a while.
const witnessLife = 7 * 24 * time.Hour

// WitnessLag is how long a front may take to store its note after the deletion.
const WitnessLag = time.Second

// ofRecords stands in place of the topic id in a note about records.
const ofRecords = "records:"

func witnessID(topic string, id ledger.ID) string { return id.String() + ":" + topic }

// Witness returns the note that a client has deleted a topic through a front. id is the one that clients saw, which is
// zero if the cluster has none.
func Witness(topic string, id ledger.ID, at time.Time) (*ledger.Note, error) {
	return ledger.NewNote(subjectWitness, witnessID(topic, id), at.UTC())
}

// Witnessed returns when a client has deleted the topic with that id through a front of v's Lockstep, or the zero time.
func Witnessed(v *ledger.View, topic string, id ledger.ID) time.Time {
	return witnessed(v, witnessID(topic, id))
}

// Trim returns the note that a client has deleted records of a topic through a front.
func Trim(topic string, at time.Time) (*ledger.Note, error) {
	return ledger.NewNote(subjectWitness, ofRecords+topic, at.UTC())
}

// Trimmed returns the time in that note, or the zero time.
func Trimmed(v *ledger.View, topic string) time.Time { return witnessed(v, ofRecords+topic) }

func witnessed(v *ledger.View, id string) (at time.Time) {
	if n := v.Note(subjectWitness, id); n == nil || n.Read(&at) != nil {
		return time.Time{}
	}
	return at
}

// OldWitnesses returns tombstones for the notes that have served their time, as far as mine selects their topics.
func OldWitnesses(v *ledger.View, now time.Time, mine func(topic string) bool) (out []*ledger.Note) {
	for _, n := range v.Notes(subjectWitness) {
		var at time.Time
		if _, topic, _ := strings.Cut(n.ID, ":"); mine(topic) && n.Read(&at) == nil && now.Sub(at) > witnessLife {
			out = append(out, &ledger.Note{Subject: n.Subject, ID: n.ID})
		}
	}
	return out
}
