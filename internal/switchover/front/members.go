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
	answered ledger.Heard // without its members
	version  int64        // the roll's, at that answer
}

// answer returns the note that is due in c's ledger or nil, and what the call is once that is stored. acked is the state that the
// front acknowledges with it.
func (d *driver) answer(call rollCall, c sites.Cluster, acked int64) (*ledger.Note, rollCall) {
	if d.front == nil {
		return nil, call
	}
	var due ledger.Heard
	own := d.Stored(d.mirror, c)
	leading := d.Stored(d.mirror, c.Other())
	fencedByOther := own.Step == epoch.SwitchFenced && own.Leader != "" && !d.Halves[c].Foreign(own)
	armedByOther := leading.Step == epoch.SwitchArmed && leading.Leader == "" && !leading.Lost
	switch {
	case fencedByOther && acked == own.Seq:
		// The front has put the fence of the other ledger's attempt into effect, so the last changes are due.
		due = ledger.Heard{Attempt: own.Attempt, Seq: own.LeaderSeq}
	case own.Settled() && armedByOther:
		// The other ledger leads a planned attempt, which needs the members before it copies ARMED into this ledger.
		due = ledger.Heard{Attempt: leading.Attempt, Seq: leading.Seq}
	}

	again := due.Attempt == call.answered.Attempt
	switch {
	case due.Seq == 0:
		return nil, call // No attempt is asking.
	case again && due.Seq <= call.answered.Seq:
		return nil, call // The front has responded to this state already.
	}

	if !again || own.Settled() {
		call.version = 0
	}
	news := d.front.Members(c.Side()).Since(call.version, time.Now())
	return due.Note(d.mirror, d.ID, news), rollCall{due, news.Version}
}
