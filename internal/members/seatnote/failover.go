package seatnote

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// FailoverNote holds the start time of the last failover that moved a mirror's clients to this cluster. The next planned switch removes the
// note.
var FailoverNote = ledger.Declare[Failover]("switch-failover", ledger.PerMirror, "699c58e9").Loose()

// Failover is the ledger note that says when a failover (switch --lost) began. Fronts need it to treat the consumers as evicted from their
// groups. It is stored before the switch's first state, in the same ledger partition. So every front has read it before serving the moved
// clients.
type Failover struct {
	At time.Time `json:"at"`
}

// FailedOver returns the start time of the failover that evicted the members of a mirror's groups. ok is false unless a failover has moved
// the clients to this cluster.
func (b Reader) FailedOver(mirror string) (at time.Time, ok bool) {
	if b.View == nil {
		return at, false
	}
	// An unreadable ledger entry counts as no failover. Fronts then don't replace the coordinator's errors for the evicted members.
	f, _ := FailoverNote.Shared(b.View, mirror)
	if f == nil || !b.View.ClientLocation(mirror).OnThisCluster {
		return at, false
	}
	return f.At, true
}
