package keeper

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// While waves are on both clusters, both keepers are at work. Each protects the topics that are written on its source.

// apart reports whether the source has clients, and the destination too.
func (k *Keeper) apart() bool {
	if leaving, _ := k.leaving(); leaving {
		return false
	}
	for s := range k.o.States {
		if by, ok := s.Later(); ok && s.ClientsPer(by) != k.o.Cluster {
			return true
		}
	}
	return false
}

// copied reports whether the source only shows a copy of a topic, whose wave is on the destination. Responses for such a topic are not
// held, because its records come from the destination.
func (k *Keeper) copied(topic string) bool {
	p := k.o.Source.Partition(topic, 0)
	if p == nil || p.Record == nil {
		return false // The source's ledger doesn't know the topic as a copy.
	}
	if p.Record.State == epoch.StateStopped {
		return false // The topic has failed over to the source, so clients write it there.
	}
	// The topic's wave must be on the destination, while other clients are still on the source. In the source's ledger, Here means on the
	// source.
	return !k.o.Source.ClientLocation(p.Record.Mirror).OnThisCluster && k.apart()
}

// goneBefore reports whether a topic's wave was on the destination before a failover with a claim.
func (k *Keeper) goneBefore(topic string, claim int64) bool {
	p := k.o.Destination.Partition(topic, 0)
	if p == nil || p.Record == nil {
		return false
	}
	here := k.o.Destination.Switch(p.Record.Mirror)
	there := k.o.Source.Switch(p.Record.Mirror)
	return here.Side == epoch.SideDestination && here.Seq <= claim && there.Side == epoch.SideSource
}

// closing returns the entry that precedes a failover's report. The source may have been lost before anybody could drop the topics
// that had left it.
func (k *Keeper) closing(claim int64) zeroloss.Entry {
	var topics []string
	k.journal.Read(func(s *zeroloss.State) { topics = slices.Collect(maps.Keys(s.Parts)) })
	return zeroloss.Entry{Close: true, Drop: slices.DeleteFunc(topics, func(topic string) bool { return !k.goneBefore(topic, claim) })}
}
