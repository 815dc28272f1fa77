package seatnote

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// FailoverNote holds when the failover began that has last brought a mirror's clients here. The next planned switch removes it.
var FailoverNote = ledger.Declare[Failover]("switch-failover", ledger.PerMirror, "699c58e9").Loose()

// Failover is stored before the attempt's first state, and in the same ledger partition. So no front opens without knowing it.
type Failover struct {
	At time.Time `json:"at"`
}

// FailedOver returns when the failover began that has evicted the members of a mirror's groups. ok is false unless one has
// brought the clients here.
func (b Book) FailedOver(mirror string) (at time.Time, ok bool) {
	if b.View == nil {
		return at, false
	}
	f, _ := FailoverNote.Shared(b.View, mirror) // without it, members hear what the coordinator says
	if f == nil || !b.View.ClientLocation(mirror).OnThisCluster {
		return at, false
	}
	return f.At, true
}
