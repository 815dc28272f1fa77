package front

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// rollCall tells an attempt which members of groups the front has heard on the cluster that they are to leave. The front answers each
// ARMED that only the other ledger has, and the fence. Clients wait for that last answer, so it has only the changes.
type rollCall struct {
	answered ledger.MemberReport // without its members
	version  int64               // the roll's, at that answer
}

// answer returns the ledger entry with the members that is due in cluster c's ledger or nil, and what the call is once that is stored. The
// switch needs them to create their seats. acked is the number (Seq) of the state that the front acknowledges with it.
func (d *driver) answer(call rollCall, c sites.Cluster, acked int64) (*ledger.Note, rollCall) {
	if d.front == nil {
		return nil, call
	}
	var due ledger.MemberReport
	own := d.Stored(d.mirror, c)
	leading := d.Stored(d.mirror, c.Other())
	// The ledger of the cluster that clients go to leads a switch, and the other one stores copies of its states. Only a copy has a Leader,
	// and its LeaderSeq is the original's number. A Foreign state is a copy from another installation.
	fencedByOther := own.Step == epoch.SwitchFenced && own.Leader != "" && !d.Halves[c].Foreign(own)
	armedByOther := leading.Step == epoch.SwitchArmed && leading.Leader == "" && !leading.Lost
	switch {
	case fencedByOther && acked == own.Seq:
		// The front now makes requests wait (FENCED) for the switch away from c, so the last changes of the members are due.
		due = ledger.MemberReport{Attempt: own.Attempt, Seq: own.LeaderSeq}
	case own.Settled() && armedByOther:
		// A planned switch away from c has begun, and c's ledger shows none yet. The switch needs the members before it copies ARMED here.
		due = ledger.MemberReport{Attempt: leading.Attempt, Seq: leading.Seq}
	}

	again := due.Attempt == call.answered.Attempt
	switch {
	case due.Seq == 0:
		return nil, call // Neither case above applies, so no switch needs the members.
	case again && due.Seq <= call.answered.Seq:
		return nil, call // The front has responded to this state already.
	}

	if !again || own.Settled() {
		call.version = 0
	}
	news := d.front.Members(c.Side()).Since(call.version, time.Now())
	return due.Note(d.mirror, d.ID, news), rollCall{due, news.Version}
}
