package groups

// This file holds the one rule for the life of a group's offset in one partition. It is pure and total: decide.go turns
// numbers into a situation, and apply.go does what the rule says.

// there is what the source has.
type there uint8

const (
	untold    there = iota // it has not answered yet, or its first commit waits at the gate
	gone                   // no offset: the group or the offset was deleted, or has expired
	garbled                // a commit that can't be one
	early                  // a commit in a leader epoch that is not mirrored yet
	committed              // an offset
	unchanged              // the offset that the stop has carried over
	thereEnd
)

// here is what the destination has, measured against the source's offset.
type here uint8

const (
	missing  here = iota // no offset
	behind               // a lower one, or the same with another leader epoch
	level                // the same
	aboveEnd             // not above the source's, but above the end that is known here
	ahead                // a higher one, or any where the source has none
	onCut                // one on records that were cut
	hereEnd
)

// Origin says whose the offset on the destination is. The ledger keeps it for the next owner.
type Origin uint8

// The claims.
const (
	Unclaimed Origin = iota // nothing is known
	Sources                 // it is Lockstep's copy, or the source's group has moved after it
	Clients                 // a client has committed it here
	Skipping                // a client's, which the stop found ahead, and which has not changed since
	claimEnd
)

// Order is what an operator has asked for with `lockstep groups sync`.
type Order struct {
	Force  bool // move a group forward that has committed here since the stop
	Rewind bool // set a group back that would skip records
}

type situation struct {
	there   there
	here    here
	claim   Origin
	members bool // the group has members on the destination
	stopped bool // the partition is STOPPED, so the groups here lead their own life
	Order
}

type action uint8

const (
	leave   action = iota
	follow         // commit the source's offset
	cutDown        // commit the place of the cut
	remove         // delete the offset
)

// rule returns what to do with an offset, and its state afterwards. An action with the state Active has to wait until
// the members have left.
func rule(s situation) (action, Reason) {
	do, why := leave, Null
	switch s.there {
	case garbled:
		why = Garbled
	case early:
		why = EpochUnknown
	case untold, gone:
		do, why = withoutOffset(s)
	case committed, unchanged:
		if s.stopped {
			do, why = afterStop(s)
		} else {
			do, why = whileMirrored(s)
		}
	}
	if do != leave && s.members {
		why = Active
	}
	return do, why
}

// withoutOffset deletes only Lockstep's own copy. Members here may be using it, and after a stop it is the only one.
func withoutOffset(s situation) (action, Reason) {
	switch {
	case s.stopped || s.here == missing:
		// After a stop nothing is changed, and without an offset here there is nothing to change.
	case s.there == gone && s.claim == Sources && !s.members:
		return remove, Null
	case s.here == onCut:
		return cutDown, Synced // The group would otherwise skip the records that replace those that were cut (H13).
	}
	return leave, Null
}

func whileMirrored(s situation) (action, Reason) {
	switch {
	case s.here == level:
		return leave, Synced
	case s.here == aboveEnd:
		return leave, EndBehind // The known end may be out of date, and lowering the offset to it would set the group back (M23).
	case s.here == ahead && s.claim != Sources && !s.Rewind:
		return leave, Moved // The offset here may be a client's own, so only an operator sets it back.
	}
	return follow, Synced
}

// afterStop is the rule after the partition's failover, or stop. A commit that a client has made here wins, and has the state Moved.
// If it is not known what the stop left here, a group only moves forward, because its offset may be a client's.
func afterStop(s situation) (action, Reason) {
	forward := s.here == missing || s.here == behind
	switch {
	case s.here == level:
		return leave, Synced
	case s.claim == Skipping && !forward:
		// The stop found a client's offset ahead of the source's, and only an operator sets it back.
		if s.Rewind {
			return follow, Synced
		}
	case s.there == unchanged:
		return leave, Synced // The source has no news since the stop, so its offset would only undo the clients' commits here.
	case s.claim == Sources:
		return follow, Synced // No client has changed what the stop has left here.
	case forward && (s.claim != Clients || s.Force):
		return follow, Synced // The group moves forward. If it is known to have committed here, that takes an operator's order.
	}
	return leave, Moved
}
