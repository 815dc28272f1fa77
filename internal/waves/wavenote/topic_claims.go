package wavenote

import (
	"crypto/rand"
	"path"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// claimNote holds that a front is about to give a new topic its home on one side.
var claimNote = ledger.Declare[time.Time]("wave-claim.*", ledger.PerTask, "53227ffc")

// UnwrittenNote holds that a moved client has had a topic created by merely naming it, which gives it no home.
var UnwrittenNote = ledger.Declare[time.Time]("wave-unwritten", ledger.PerTopic, "53227ffc")

func claimsOf(side epoch.Side) ledger.Subject[time.Time] {
	if side == epoch.SideSource {
		return claimNote.With("source")
	}
	return claimNote.With("destination")
}

// Claim returns a side's claim to a topic's name. Each has a key of its own, so the removal of one never takes a later one along.
func Claim(side epoch.Side, topic string) *ledger.Note {
	return claimsOf(side).New(topic+"/"+rand.Text()[:13], time.Now().UTC())
}

// Claims returns those of a side. Their keys say all, so one that can't be read counts too.
func Claims(v *ledger.View, side epoch.Side) []*ledger.Note { return claimsOf(side).All(v) }

// Claimed returns the names that a side claims.
func Claimed(v *ledger.View, side epoch.Side) map[string]bool {
	topics := map[string]bool{}
	for _, n := range Claims(v, side) {
		topics[path.Dir(n.ID)] = true
	}
	return topics
}
