package deletenote

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// witnessNote holds when a client has deleted a topic, records or an ACL through a front. A mirror can't tell that from a loss
// of the source's. A front can, because the request and the broker's consent pass through it.
var witnessNote = ledger.Declare[time.Time]("client-deleted", ledger.PerTask, "2414a39")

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
func Witness(topic string, id ledger.ID, at time.Time) *ledger.Note {
	return witnessNote.New(witnessID(topic, id), at.UTC())
}

// Witnessed returns when a client has deleted the topic with that id through a front of v's Lockstep, or the zero time.
func Witnessed(v *ledger.View, topic string, id ledger.ID) time.Time {
	return witnessed(v, witnessID(topic, id))
}

// Trim returns the note that a client has deleted records of a topic through a front.
func Trim(topic string, at time.Time) *ledger.Note {
	return witnessNote.New(ofRecords+topic, at.UTC())
}

// Trimmed returns the time in that note, or the zero time.
func Trimmed(v *ledger.View, topic string) time.Time { return witnessed(v, ofRecords+topic) }

// ofACL begins the id of a note about an ACL. A hash follows, because an ACL's names have no bound.
const ofACL = "acl:"

func aclID(r ledger.ACL) string {
	sum := sha256.Sum256([]byte(strings.Join([]string{
		r.Resource, r.Name, r.Pattern, r.Principal, r.Host, r.Operation, r.Permission,
	}, "\x00")))
	return ofACL + hex.EncodeToString(sum[:16])
}

// Revocation returns the note that a client has deleted an ACL through a front.
func Revocation(r ledger.ACL, at time.Time) *ledger.Note { return witnessNote.New(aclID(r), at.UTC()) }

// Revoked reports whether there is such a note.
func Revoked(v *ledger.View, r ledger.ACL) bool { return !witnessed(v, aclID(r)).IsZero() }

func witnessed(v *ledger.View, id string) time.Time {
	at, _ := witnessNote.Value(v, id) // without a witness, the copy is kept
	return at
}

// OldWitnesses returns tombstones for the notes that have served their time, as far as mine selects their topics. ACLs have none.
func OldWitnesses(v *ledger.View, now time.Time, mine func(topic string) bool) []*ledger.Note {
	return witnessNote.Expired(v, func(id string, at *time.Time) bool {
		_, topic, _ := strings.Cut(id, ":")
		return (strings.HasPrefix(id, ofACL) || mine(topic)) && now.Sub(*at) > witnessLife
	})
}
