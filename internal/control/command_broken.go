package control

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// isBroken reports whether a partition is FAILED or has an unreadable ledger entry. Most of an operator's actions have no effect on such a
// partition until it is repaired.
func isBroken(p *ledger.Partition) bool {
	st := stateOf(p)
	return st == stateUnreadable || st == epoch.StateFailed
}

// withoutBroken filters out the partitions for which the request must store no command in the ledger. These are the partitions with an
// unreadable ledger entry, and the FAILED partitions unless the request retries them. A failover doesn't use this filter, and stores
// commands for all partitions.
func (r Request) withoutBroken(found []*ledger.Partition) []*ledger.Partition {
	return slices.DeleteFunc(slices.Clone(found), func(p *ledger.Partition) bool {
		if p.Err != nil {
			// The partition is left out. Its ledger entry can't be read, so the instance that mirrors it would not obey a command.
			return true
		}
		// A FAILED partition is left out, unless the request is a recover, or retries the action that has failed on the partition.
		return isBroken(p) && r.Verb != Recover && !r.continues(p)
	})
}

// continues reports whether the request continues work that has already begun on the partition. The partition's state is then no reason to
// refuse the request. There are two cases:
//
//   - The partition's newest command is for the same action as the request.
//   - The partition's log alignment has begun, but may need to truncate records that only the destination has. The request permits that,
//     because it is a failback with --discard-local that names its topics.
func (r Request) continues(p *ledger.Partition) bool {
	if hasBegun(r.Verb, p) {
		return true
	}
	st := stateOf(p)
	discardsNamedTopics := r.Verb == Failback && r.DiscardLocal && len(r.Topics) > 0
	if !discardsNamedTopics || p.Record == nil {
		return false
	}
	switch st {
	case epoch.StateFailed:
		// The request helps only if the log alignment has failed because the destination has records that are not known to come from the
		// source.
		return p.Record.Causes.OwnRecords
	case epoch.StateLogAlignment:
		// The ledger has an entry for the partition, but copying has not begun. Clients may have written to the destination's topic since
		// that entry was made. The log alignment may truncate their records only with --discard-local.
		return !p.Record.Begun()
	}
	return false
}

// IsFinal reports whether waiting longer would not change the result. A result with a failed partition is not final while other partitions
// are still waiting.
func (r *Result) IsFinal() bool {
	// Only the result of a failover has a FailoverReport. While the failover is still listing the source's topics, it may find more
	// partitions to wait for.
	listing := r.FailoverReport != nil && r.Listing
	waits := listing || slices.ContainsFunc(r.Partitions, func(o Outcome) bool { return o.Outcome == OutcomeWaiting })
	return r.Done || (r.Failed && !waits)
}
