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

// withoutBroken returns the partitions that get a command. A FAILED one gets it only to try again.
func (r Request) withoutBroken(found []*ledger.Partition) []*ledger.Partition {
	return slices.DeleteFunc(slices.Clone(found), func(p *ledger.Partition) bool {
		return p.Err != nil || broken(p) && r.Verb != Recover && !r.goesOn(p)
	})
}

// goesOn reports whether the request continues what a partition has begun. For a topic that it names, --discard-local also
// lets an alignment go on that a switch or the mirror itself has begun, and that may not cut records unasked.
func (r Request) goesOn(p *ledger.Partition) bool {
	if begun(r.Verb, p) {
		return true
	}
	st := stateOf(p)
	return r.Verb == Start && r.DiscardLocal && len(r.Topics) > 0 && p.Record != nil &&
		(st == epoch.StateFailed && p.Record.Causes.OwnRecords || st == epoch.StateLogAlignment && !p.Record.Begun())
}

// Over reports whether waiting longer changes nothing. One partition's failure doesn't end a verb for the others.
func (r *Result) Over() bool {
	waits := r.StopReport != nil && r.Listing || slices.ContainsFunc(r.Partitions, func(o Outcome) bool {
		return o.Outcome == OutcomeWaiting
	})
	return r.Done || r.Failed && !waits
}
