// Package archive keeps the records of a deleted topic after its name has been given up.
//
// With topics.undo_for, the copy of a deleted topic is only hidden. If the name is needed for a new topic, the mirror first moves the copy's
// records to an archive, which is a topic on the same cluster with the same number of partitions. This package defines the archive's note in
// the ledger and its records, and reads the batches of both a hidden copy and an archive. mirror/internal/topics writes the archives.
package archive

import (
	"crypto/sha256"
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// note holds which deleted topic an archive contains, and when the archive is deleted. The note's id is the name of the archive's topic.
var note = ledger.Declare[Archive]("archive", ledger.PerTask, "4cfad8c7")

// Archive is the ledger note about a topic that holds the records of a deleted topic. The note is written before the topic is created, and
// removed after the topic is deleted. So no archive is ever left behind.
type Archive struct {
	Topic      string    `json:"topic"` // the deleted topic
	Mirror     string    `json:"mirror"`
	Partitions int32     `json:"partitions"`
	DeletedAt  time.Time `json:"deleted_at"`
	Until      time.Time `json:"until"`
	// Complete is true once the archive has all records. Only then may the hidden copy be deleted.
	Complete bool `json:"complete,omitempty"`
}

// Prefix begins the names of all archives. It extends the spools' prefix, on which Lockstep's user already has the rights that it needs.
const Prefix = ledger.SpoolPrefix + "-deleted-"

// Name returns the name of the archive's own topic. It is the same on every instance, so that one can go on where another has stopped.
func (a Archive) Name() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s/%d", a.Topic, a.DeletedAt.UnixNano()))
	return fmt.Sprintf("%s%x", Prefix, sum[:8])
}

// Note returns a as a ledger note.
func (a Archive) Note() *ledger.Note { return note.New(a.Name(), a) }

// Tombstone returns the note that removes a from the ledger.
func (a Archive) Tombstone() *ledger.Note { return note.Tombstone(a.Name()) }

// Stored returns the ledger's current note about the same archive, or nil if it has no readable one. The caller must not change the note.
func (a Archive) Stored(v *ledger.View) *Archive {
	stored, _ := note.Shared(v, a.Name())
	return stored
}

// All returns the archives that the ledger lists. It skips unreadable notes, which are left to the release that wrote them.
func All(v *ledger.View) (all []Archive) {
	for _, n := range note.All(v) {
		if a, err := note.Shared(v, n.ID); err == nil && a != nil {
			all = append(all, *a)
		}
	}
	return all
}
