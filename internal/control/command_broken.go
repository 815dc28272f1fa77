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
			// The partition's ledger entry can't be read, so its owner would not obey a command.
			return true
		}
		// A FAILED partition is left out, unless the request is a recover, or continues what the partition has begun.
		return broken(p) && r.Verb != Recover && !r.goesOn(p)
	})
}

// goesOn reports whether the request continues what a partition has begun. For a topic that it names, --discard-local also
// lets an alignment go on that a switch or the mirror itself has begun, and that may not cut records unasked.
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
		// The request helps only if the alignment has failed because it may not cut the partition's own records unasked.
		return p.Record.Causes.OwnRecords
	case epoch.StateLogAlignment:
		// The partition was announced in the ledger, but its copy has not begun. The destination's topic may have got records of its
		// own since the announcement, which the alignment may cut only with --discard-local.
		return !p.Record.Begun()
	}
	return false
}

// Over reports whether waiting longer changes nothing. One partition's failure doesn't end a verb for the others.
func (r *Result) Over() bool {
	// A stop that still looks for the source's new topics may get more partitions to wait for.
	listing := r.StopReport != nil && r.Listing
	waits := listing || slices.ContainsFunc(r.Partitions, func(o Outcome) bool { return o.Outcome == OutcomeWaiting })
	return r.Done || (r.Failed && !waits)
}
