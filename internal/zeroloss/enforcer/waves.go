package enforcer

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// While only some waves have been switched, both clusters have clients. Each cluster has its own [Enforcer], which applies zero_loss to the
// topics that are written on that cluster.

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
	// The source has a copy of the topic. The topic has moved if its wave's clients are not on the source, while other waves' clients still
	// are.
	return !k.o.Source.ClientLocation(p.Record.Mirror).OnThisCluster && k.bothHaveClients()
}

// movedBefore reports whether a topic's wave had moved to the destination before a `switch --lost`. The parameter claim is the sequence
// number of that switch.
func (k *Enforcer) movedBefore(topic string, claim int64) bool {
	p := k.o.Destination.Partition(topic, 0)
	if p == nil || p.Record == nil {
		return false
	}
	onDestination := k.o.Destination.Switch(p.Record.Mirror)
	onSource := k.o.Source.Switch(p.Record.Mirror)
	return onDestination.Side == epoch.SideDestination && onDestination.Seq <= claim && onSource.Side == epoch.SideSource
}

// closingEntry returns the entry that a failover writes to the zero-loss journal before it makes its report. The entry makes fronts ignore
// all later reports of how far partitions are copied. It also removes the topics that had already moved with a wave. dropMovedTopics
// normally does that, but the source may have been lost too soon.
func (k *Enforcer) closingEntry(claim int64) zeroloss.Entry {
	var topics []string
	k.journal.Read(func(s *zeroloss.State) { topics = slices.Collect(maps.Keys(s.Parts)) })
	return zeroloss.Entry{Close: true, Drop: slices.DeleteFunc(topics, func(topic string) bool { return !k.movedBefore(topic, claim) })}
}
