package deletenote

import (
	"crypto/sha256"
	"encoding/hex"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// clientDeleteNote holds the time at which a client deleted a topic, records or an ACL through a front. A mirror can't distinguish such a
// deletion from data loss on the source. A front can, because both the request and the broker's response pass through the front.
var clientDeleteNote = ledger.Declare[time.Time]("client-deleted", ledger.PerTask, "2414a39")

// clientNoteTTL is how long the note about a client's deletion stays in the ledger. The note must outlive its topic, because the Lockstep
// on the other cluster must read the note too, even after some downtime.
const clientNoteTTL = 7 * 24 * time.Hour

// ClientNoteLag is how long a front may take to store in the ledger that a client has deleted a topic, records or an ACL.
const ClientNoteLag = time.Second

// recordsPrefix begins the id of a ledger note about deleted records. A note about a deleted topic has the topic id in that position.
const recordsPrefix = "records:"

func topicNoteID(topic string, id ledger.ID) string { return id.String() + ":" + topic }

// TopicDeleteNote returns a ledger note which says that a client deleted a topic through a front. id is the topic id that clients saw, or
// zero if the cluster has no topic ids.
func TopicDeleteNote(topic string, id ledger.ID, at time.Time) *ledger.Note {
	return clientDeleteNote.New(topicNoteID(topic, id), at.UTC())
}

// TopicDeletedAt returns when a client deleted the topic with the given id through a front. It returns the zero time if the ledger v has no
// note of such a deletion.
func TopicDeletedAt(v *ledger.View, topic string, id ledger.ID) time.Time {
	return deletedAt(v, topicNoteID(topic, id))
}

// RecordsDeleteNote returns a ledger note which says that a client deleted records of a topic through a front.
func RecordsDeleteNote(topic string, at time.Time) *ledger.Note {
	return clientDeleteNote.New(recordsPrefix+topic, at.UTC())
}

// RecordsDeletedAt returns when a client last deleted records of a topic through a front, or the zero time.
func RecordsDeletedAt(v *ledger.View, topic string) time.Time {
	return deletedAt(v, recordsPrefix+topic)
}

// aclPrefix begins the id of a note about a deleted ACL. A hash of the ACL follows, because the names in an ACL have no length limit.
const aclPrefix = "acl:"

func aclID(r ledger.ACL) string {
	sum := sha256.Sum256([]byte(strings.Join([]string{
		r.Resource, r.Name, r.Pattern, r.Principal, r.Host, r.Operation, r.Permission,
	}, "\x00")))
	return aclPrefix + hex.EncodeToString(sum[:16])
}

// ACLDeleteNote returns a ledger note which says that a client deleted an ACL through a front.
func ACLDeleteNote(r ledger.ACL, at time.Time) *ledger.Note {
	return clientDeleteNote.New(aclID(r), at.UTC())
}

// ACLDeleted reports whether the ledger shows that a client deleted the ACL through a front.
func ACLDeleted(v *ledger.View, r ledger.ACL) bool { return !deletedAt(v, aclID(r)).IsZero() }

func deletedAt(v *ledger.View, id string) time.Time {
	// An unreadable note is treated as missing. That is safe, because a missing note never causes a copy to be deleted.
	at, _ := clientDeleteNote.Value(v, id)
	return at
}

// ExpiredClientNotes returns tombstones for the expired ledger entries which say that a client deleted a topic, records or an ACL. An
// expired entry about a topic or its records is included only if mine(topic) is true. An expired entry about an ACL is always included.
func ExpiredClientNotes(v *ledger.View, now time.Time, mine func(topic string) bool) []*ledger.Note {
	return clientDeleteNote.Expired(v, func(id string, at *time.Time) bool {
		_, topic, _ := strings.Cut(id, ":")
		return (strings.HasPrefix(id, aclPrefix) || mine(topic)) && now.Sub(*at) > clientNoteTTL
	})
}
