package front

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// watch collects the topics that this instance's clients write to from ARMED on, until FENCED is in effect. While clients wait, the switch
// can then skip the topics that were completely copied before, and that nobody has touched (W36).
type watch struct {
	// settled says that this process has seen a state without an attempt. One that starts during an attempt doesn't know what
	// its predecessor has passed on.
	settled bool
	armed   sites.Course
	end     func() ledger.Touched // nil unless it runs
}

// follow takes a course, which is what the front does for one state of a switch. That state is in effect and not yet acknowledged. follow
// returns the touched topics if it is the FENCED that ends a watch, and otherwise nil. begin starts a watch, and may be nil.
func (w *watch) follow(c sites.Course, begin func(epoch.Side) func() ledger.Touched) *ledger.Touched {
	// A front that is shut, or that has opened without a ledger after a restart (Vouched), doesn't know the switch's state.
	known := c.Shut == "" && !c.Vouched
	if w.end != nil {
		t := w.end()
		w.end = nil
		t.Seq = c.Seq

		// A watch counts only for the FENCED that directly follows its ARMED: the next state (Seq) in the same ledger (By). Another FENCED
		// may be that of a later switch. Without a result, the switch takes every topic for touched (W36).
		followsArmed := c.By == w.armed.By && c.Seq == w.armed.Seq+1
		if known && c.Step == epoch.SwitchFenced && followsArmed {
			return &t
		}
	}

	// A watch begins at the ARMED of a planned switch. This process must have seen the time before that switch, or it may have missed
	// writes.
	plannedBegins := known && c.Step == epoch.SwitchArmed && !c.Lost
	if plannedBegins && w.settled && begin != nil {
		w.end = begin(c.At.Side())
		w.armed = c
	}

	if known {
		w.settled = c.Step == epoch.SwitchSettled
	}
	return nil
}

func (w *watch) close() {
	if w.end != nil {
		w.end()
	}
}
