package front

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// writeTracker collects the topics that this instance's clients write to during a switch. It begins at the state ARMED, and ends when the
// front makes requests wait (FENCED). If a topic was completely copied earlier and nobody has written to it, the switch need not check its
// copy again while clients wait (W36).
type writeTracker struct {
	// sawNoSwitch means that no switch was under way in the last state that this process read. Tracking begins only if it is set, because a
	// process that starts during a switch doesn't know which writes its predecessor has passed on.
	sawNoSwitch bool
	armed       sites.Decision
	end         func() ledger.Touched // ends the tracking; nil while nothing is tracked
}

// update begins or ends the tracking of writes. It is called when the front has put a new switch state into effect, as c describes, and has
// not yet acknowledged it. If the switch has gone directly from ARMED to FENCED, update returns the topics that were written to in between.
// Otherwise it returns nil. The function argument starts the tracking, and may be nil.
func (w *writeTracker) update(c sites.Decision, begin func(epoch.Side) func() ledger.Touched) *ledger.Touched {
	// The switch's state is unknown if the front passes clients to neither cluster, or if it serves them after a restart without having
	// read the ledger.
	known := c.Shut == "" && !c.WithoutLedger
	if w.end != nil {
		t := w.end()
		w.end = nil
		t.Seq = c.Seq

		// Tracking began at a state ARMED. Return the topics only if the very next state in the same ledger is FENCED, because any other
		// FENCED may belong to a later switch. Without a result, the switch assumes that every topic was written to (W36).
		followsArmed := c.By == w.armed.By && c.Seq == w.armed.Seq+1
		if known && c.Step == epoch.SwitchFenced && followsArmed {
			return &t
		}
	}

	// Tracking begins at the ARMED of a planned switch. This process must have been running before that switch began, or it may have missed
	// writes.
	plannedBegins := known && c.Step == epoch.SwitchArmed && !c.Lost
	if plannedBegins && w.sawNoSwitch && begin != nil {
		w.end = begin(c.At.Side())
		w.armed = c
	}

	if known {
		w.sawNoSwitch = c.Step == epoch.SwitchSettled
	}
	return nil
}

func (w *writeTracker) close() {
	if w.end != nil {
		w.end()
	}
}
