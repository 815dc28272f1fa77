package wavenote

import (
	"crypto/rand"
	"path"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// claimNote holds the time at which a front reserved a new topic's name for one cluster. The reservation prevents clients from creating the
// same topic on the other cluster too.
var claimNote = ledger.Declare[time.Time]("wave-claim.*", ledger.PerTask, "53227ffc")

// UnwrittenNote holds the time at which a Metadata request was allowed to create a topic on the destination. The request may have come from
// a mere consumer. So until a client writes to the topic, a producer on the source may still create the topic there instead.
var UnwrittenNote = ledger.Declare[time.Time]("wave-unwritten", ledger.PerTopic, "53227ffc")

func claimsOf(side epoch.Side) ledger.Subject[time.Time] {
	if side == epoch.SideSource {
		return claimNote.With("source")
	}
	return claimNote.With("destination")
}

// Claim returns a ledger note that reserves a topic's name for one cluster. Each claim has a unique key, so deleting an old claim never
// deletes a later claim to the same name.
func Claim(side epoch.Side, topic string) *ledger.Note {
	return claimsOf(side).New(topic+"/"+rand.Text()[:13], time.Now().UTC())
}

// Claims returns the ledger notes that reserve topic names for the given cluster. It includes notes with unreadable values, because a
// claim's key has all the information.
func Claims(v *ledger.View, side epoch.Side) []*ledger.Note { return claimsOf(side).All(v) }

// Claimed returns the names of the new topics that fronts have reserved for the given cluster. Clients on the other cluster may not create
// these topics.
func Claimed(v *ledger.View, side epoch.Side) map[string]bool {
	topics := map[string]bool{}
	for _, n := range Claims(v, side) {
		topics[path.Dir(n.ID)] = true
	}
	return topics
}
