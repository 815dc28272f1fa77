package monitor

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// countUnwritable finds a topic that the source has got after the switch of the clients who would write it. It is copied like any
// other, and so it is read-only where they are. mu is held.
func (m *Monitor) countUnwritable(c *verdict.Census, e verdict.Entry, declared []control.Mirror, now time.Time) {
	p, view := e.Partition, m.o.View
	switch {
	case p.Partition != 0:
		// Partition 0 stands for its topic, which would otherwise be counted once for each partition.
		return
	case m.o.First:
		// The ledger is that of the cluster on which the clients began. This check covers only the copies on the other one.
		return
	case e.Orphaned || e.Unselected:
		// The topic is no longer copied, because the source has deleted it or the configuration leaves it out.
		return
	case !p.Record.Begun():
		// The destination doesn't have the topic yet.
		return
	case p.Mark() != 0:
		// A switch marks the commands that it gives with a number above 0. So a switch has handled the topic, and has not missed it.
		return
	case p.Desired() == epoch.StateStopped:
		// The partition takes writes, or will when its failover is done.
		return
	}
	arrived := func(name string) bool {
		at := view.ClientLocation(name)
		return at.OnThisCluster && !at.Moving
	}
	if !arrived(c.Name) {
		return
	}
	inWaves := c.WaveOf != ""
	for _, d := range declared {
		if d.Whole == c.Name && d.Name != c.Name {
			inWaves = true
			if !arrived(d.Name) {
				return // the clients of that wave may create and write topics that no wave names
			}
		}
	}
	// A switch's stops lie in other parts of the ledger than its state, and may be read later.
	if m.unopened.see(p.Topic, place{command: view.ClientLocation(c.Name).Attempt}, now) >= timing.ReportLife {
		c.Findings.Add("topic", p.Topic, verdict.Unwritable(p.Topic, c, inWaves))
	}
}
