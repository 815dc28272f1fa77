package seatnote

import (
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

// TimeoutsNote holds the timeouts of a group whose members have joined with long ones, until it has no members. Its id is a digest
// of the group's name.
var TimeoutsNote = ledger.Declare[GroupTimeouts]("group-timeouts", ledger.PerTask, "b7fabf3c").Loose()

// GroupTimeouts lies in the ledger of the cluster on which the members have joined.
type GroupTimeouts struct {
	Name string `json:"group"`
	seats.Timeouts
}

// Note makes the note.
func (g GroupTimeouts) Note() *ledger.Note { return TimeoutsNote.New(digest(g.Name), g) }

// Timeouts returns a group's stored timeouts, which are zero if it has none.
func (b Book) Timeouts(group string) seats.Timeouts {
	g, _ := TimeoutsNote.Value(b.View, digest(group)) // a note that can't be read is replaced at the next JoinGroup
	return g.Timeouts
}
