package enforcer

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// While some waves are on each cluster, the Enforcers of both directions are active. Each Enforcer protects the topics that clients write
// on its source.

// bothHaveClients reports whether some waves use the source and others use the destination.
func (k *Enforcer) bothHaveClients() bool {
	if leaving, _ := k.clientsLeaving(); leaving {
		return false
	}
	for s := range k.o.States {
		if by, ok := s.Later(); ok && s.ClientsPer(by) != k.o.Cluster {
			return true
		}
	}
	return false
}

// movedToDestination reports whether a topic's wave has moved to the destination, so that the source only has a copy of the topic.
// Responses for such a topic are not held, because its records come from the destination.
func (k *Enforcer) movedToDestination(topic string) bool {
	p := k.o.Source.Partition(topic, 0)
	if p == nil || p.Record == nil {
		return false // The source's ledger doesn't list the topic as a copy.
	}
	if p.Record.State == epoch.StateStopped {
		return false // The topic has failed over to the source, so clients write it there.
	}
	// The topic's wave must be on the destination, while other clients are still on the source. The check reads the source's ledger, so it
	// tests that the wave's clients are not on the source.
	return !k.o.Source.ClientLocation(p.Record.Mirror).OnThisCluster && k.bothHaveClients()
}

// movedBefore reports whether a topic's wave had moved to the destination before the failover that claim identifies.
func (k *Enforcer) movedBefore(topic string, claim int64) bool {
	p := k.o.Destination.Partition(topic, 0)
	if p == nil || p.Record == nil {
		return false
	}
	onDestination := k.o.Destination.Switch(p.Record.Mirror)
	onSource := k.o.Source.Switch(p.Record.Mirror)
	return onDestination.Side == epoch.SideDestination && onDestination.Seq <= claim && onSource.Side == epoch.SideSource
}

// closingEntry returns the journal entry that is written before a failover's report. The entry makes fronts ignore all later progress. It
// also removes from the journal the topics that had already moved with a wave. The source may have been lost before any instance could
// remove them.
func (k *Enforcer) closingEntry(claim int64) zeroloss.Entry {
	var topics []string
	k.journal.Read(func(s *zeroloss.State) { topics = slices.Collect(maps.Keys(s.Parts)) })
	return zeroloss.Entry{Close: true, Drop: slices.DeleteFunc(topics, func(topic string) bool { return !k.movedBefore(topic, claim) })}
}
