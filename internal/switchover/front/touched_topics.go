package front

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// watch collects what this instance's clients write from ARMED on, until the fence is complete (W36).
type watch struct {
	// settled says that this process has seen a state without an attempt. One that starts during an attempt doesn't know what
	// its predecessor has passed on.
	settled bool
	armed   sites.Course
	end     func() ledger.Touched // nil unless it runs
}

// follow takes a course that is in effect and not yet acknowledged. It returns nil unless that is the fence which ends a watch.
func (w *watch) follow(c sites.Course, begin func(epoch.Side) func() ledger.Touched) *ledger.Touched {
	known := c.Shut == "" && !c.Vouched
	if w.end != nil {
		t := w.end()
		w.end = nil
		t.Seq = c.Seq

		// A watch counts only for the fence that directly follows its ARMED. Without a result, the attempt takes every topic
		// for touched (W36).
		followsArmed := c.By == w.armed.By && c.Seq == w.armed.Seq+1
		if known && c.Step == epoch.SwitchFenced && followsArmed {
			return &t
		}
	}

	// A watch begins at the ARMED of a planned attempt, if the last state that this process has seen had no attempt.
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
