package monitor

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// countUnwritable adds a problem to c for a topic that a switch has missed. That happens if the mirror's clients move to the destination,
// and the topic is created on the source afterwards. The topic is then mirrored like any other, so it is read-only on the cluster that the
// clients use. The caller must hold mu.
func (m *Monitor) countUnwritable(c *verdict.LedgerCounts, e verdict.PartitionFacts, declared []control.Mirror, now time.Time) {
	p, view := e.Partition, m.o.View
	switch {
	case p.Partition != 0:
		// Check only partition 0, so that each topic is counted once.
		return
	case m.o.FirstSite:
		// This is the ledger of the cluster on which the clients began. The check covers only the copies on the second cluster.
		return
	case e.DeletedOnSource || e.Unselected:
		// The topic is no longer copied, because the source has deleted it or the configuration leaves it out.
		return
	case !p.Record.Begun():
		// The destination doesn't have the topic yet.
		return
	case p.Mark() != 0:
		// A switch has issued the partition's newest command, such as a failover (only a switch sets Mark). So the topic was included in
		// the switch.
		return
	case p.Desired() == epoch.StateStopped:
		// The partition accepts writes, or will accept them when its failover is done.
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
		if d.Parent == c.Name && d.Name != c.Name {
			inWaves = true
			if !arrived(d.Name) {
				return // This wave's clients are still on the source, and may create and write topics that belong to no wave.
			}
		}
	}
	// Wait before warning, because the topic's failover may be on its way. A switch stores its state and its failover commands in different
	// ledger partitions, so this instance may read the commands later than the state.
	if m.unwritable.observe(p.Topic, progressPoint{command: view.ClientLocation(c.Name).Attempt}, now) >= timing.ReportTTL {
		c.Findings.Add("topic", p.Topic, verdict.Unwritable(p.Topic, c, inWaves))
	}
}
