package seatnote

import (
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
)

// TimeoutsNote holds a group's unusually long timeouts, until the group has no members. These are session and rebalance timeouts above the
// clients' defaults, which a switch must also give to the group's seats. The ledger entry's id is a hash of the group's name.
var TimeoutsNote = ledger.Declare[GroupTimeouts]("group-timeouts", ledger.PerTask, "b7fabf3c").Loose()

// GroupTimeouts is the ledger note with the longest session and rebalance timeouts of a consumer group's members. It lets a switch give the
// group's seats timeouts that are long enough, even after all instances have restarted. It is stored in the ledger of the cluster on which
// the members joined.
type GroupTimeouts struct {
	Name string `json:"group"`
	seats.Timeouts
}

// Note returns g as a ledger note.
func (g GroupTimeouts) Note() *ledger.Note { return TimeoutsNote.New(digest(g.Name), g) }

// Timeouts returns a group's stored timeouts, or zero if none are stored.
func (b Reader) Timeouts(group string) seats.Timeouts {
	// The error is ignored, because Lockstep overwrites an unreadable entry when a member next joins with long timeouts.
	g, _ := TimeoutsNote.Value(b.View, digest(group))
	return g.Timeouts
}
