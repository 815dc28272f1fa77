package control

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// broken reports whether a partition needs a repair before most verbs can do anything for it.
func broken(p *ledger.Partition) bool {
	st := stateOf(p)
	return st == stateUnreadable || st == epoch.StateFailed
}

// withoutBroken returns the partitions that get a command. A FAILED one gets it only to try again. A stop doesn't use this
// function, and gives broken partitions a command too.
func (r Request) withoutBroken(found []*ledger.Partition) []*ledger.Partition {
	return slices.DeleteFunc(slices.Clone(found), func(p *ledger.Partition) bool {
		if p.Err != nil {
			// The partition is left out. Its ledger entry can't be read, so the instance that mirrors it would not obey a command.
			return true
		}
		// A FAILED partition is left out, unless the request is a recover, or tries again what has failed there.
		return broken(p) && r.Verb != Recover && !r.goesOn(p)
	})
}

// goesOn reports whether the request continues what a partition has begun, so that the partition's state is no reason to refuse it.
// That holds if its newest command comes from the same verb. It also holds for a start with --discard-local on a named topic, if the
// alignment needs that flag to cut records which only the destination has.
func (r Request) goesOn(p *ledger.Partition) bool {
	if begun(r.Verb, p) {
		return true
	}
	st := stateOf(p)
	discardsNamedTopics := r.Verb == Start && r.DiscardLocal && len(r.Topics) > 0
	if !discardsNamedTopics || p.Record == nil {
		return false
	}
	switch st {
	case epoch.StateFailed:
		// The request helps only if the alignment has failed on records of the destination that are not known to be the source's.
		return p.Record.Causes.OwnRecords
	case epoch.StateLogAlignment:
		// The ledger has an entry for the partition, but copying has not begun. Clients may have written to the destination's topic
		// since that entry was made, and the alignment may cut their records only with --discard-local.
		return !p.Record.Begun()
	}
	return false
}

// Over reports whether waiting longer changes nothing. One partition's failure doesn't end a verb for the others.
func (r *Result) Over() bool {
	// Only the result of a stop has a StopReport. While that stop still lists the source's topics, it may find more partitions to
	// wait for.
	listing := r.StopReport != nil && r.Listing
	waits := listing || slices.ContainsFunc(r.Partitions, func(o Outcome) bool { return o.Outcome == OutcomeWaiting })
	return r.Done || (r.Failed && !waits)
}
