package front

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// writeTracker collects the topics that this instance's clients write to during a switch, from ARMED until FENCED is in effect. A topic
// that was completely copied earlier, and is not among them, needs no further check while clients wait (W36).
type writeTracker struct {
	// sawNoSwitch means that no switch was under way in the last state that this process read. A process that starts during a switch
	// doesn't know which writes the previous process has passed on.
	sawNoSwitch bool
	armed       sites.Decision
	end         func() ledger.Touched // ends the tracking; nil while nothing is tracked
}

// update begins or ends the tracking of writes for the front's new decision c, which is in effect but not yet acknowledged. If c is the
// state FENCED that directly follows the tracked ARMED, update returns the topics that were written to. Otherwise it returns nil. begin
// starts the tracking, and may be nil.
func (w *writeTracker) update(c sites.Decision, begin func(epoch.Side) func() ledger.Touched) *ledger.Touched {
	// A front doesn't know the switch's state if it is shut, or if it has opened without a ledger after a restart.
	known := c.Shut == "" && !c.WithoutLedger
	if w.end != nil {
		t := w.end()
		w.end = nil
		t.Seq = c.Seq

		// The tracked topics are valid only for the FENCED that directly follows their ARMED, as the next state in the same ledger. Any
		// other FENCED may belong to a later switch. Without a result, the switch assumes that every topic was written to (W36).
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
