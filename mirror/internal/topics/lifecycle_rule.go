package topics

// A topic is its id, not its name. [Next] takes what the source has, what the destination has and what the ledger says
// under one name, and returns the next action. Each action is safe to repeat, and the caller looks again after it.
// This file does no I/O and reads no clock.

// Side is what a cluster has under a topic's name, compared with the topic that the ledger names there.
type Side uint8

// These are the things that a cluster can have.
const (
	Unknown  Side = iota // the cluster was not asked, or its answer proves nothing
	Absent               // no topic
	Same                 // the topic that the ledger names
	Grown                // the same, with partitions that the ledger lacks
	Other                // a topic that the ledger doesn't name
	Doubtful             // a topic that may or may not be the same
	Echo                 // a topic that the source mirrors from here
)

// Ledger is what the ledger says about a topic.
type Ledger uint8

// These are the stages of a topic in the ledger.
const (
	None      Ledger = iota
	Announced        // it has records, but no copy has begun
	Following        // a copy follows the source
	Held             // a switch has stopped the copy, and it is to follow the source again
	Own              // it is failed over, so it belongs to this cluster's clients
	Dropping         // its copy is to be deleted
	Ending           // its copy is gone, and its records are being removed
	Ended            // its records are removed, and the source's topic of that name is wanted
	Retired          // it was deleted here after a failover, and must not come back
)

// Action is the next thing to do about a topic.
type Action uint8

// These are the actions. The zero value is not an action.
const (
	Wait     Action = iota + 1 // too little is known
	Rest                       // change nothing on the destination
	Mirror                     // create the destination's topic, or make it fit the source's
	TakeOver                   // mirror into a topic that exists here, if that loses nothing
	Leave                      // don't mirror the source's topic
	Adopt                      // record the destination's new partitions as STOPPED
	Keep                       // keep the copy of a topic that the source has deleted, and warn
	Hold                       // let nothing more follow, and ask the operator
	Drop                       // note that the copy is to be deleted
	Delete                     // delete the copy
	End                        // note that the ledger describes no topic any more
	Forget                     // remove the topic's records
	Clear                      // remove the note about an ended topic
)

// Facts is all that the rule goes by.
type Facts struct {
	Source, Destination Side
	Ledger              Ledger
	// Due says that the operator wants the source's deletions to follow, and that the time for this one has come.
	Due bool
}

// Next returns the next action. What the destination alone decides comes first, so a failed-over topic needs no source.
func Next(f Facts) Action {
	here := f.Destination
	switch {
	case f.Ledger == Ending:
		return Forget
	case here == Unknown || here == Doubtful || here == Echo:
		return Wait
	case f.Ledger == None || f.Ledger == Announced || f.Ledger == Ended || f.Ledger == Retired:
		return withoutCopy(f)
	case here == Absent || here == Other:
		return End // The destination no longer has the topic that the ledger describes.
	case f.Ledger == Dropping:
		return Delete
	case f.Ledger == Own && here == Grown:
		return Adopt
	case f.Ledger == Own:
		return Rest
	}
	switch gone := f.Source == Absent || f.Source == Other; {
	case f.Source == Unknown:
		return Wait
	case gone && f.Due:
		return Drop
	case gone:
		return Keep
	case f.Ledger == Held:
		return Rest
	case f.Source == Doubtful:
		return Hold
	}
	return Mirror
}

func withoutCopy(f Facts) Action {
	switch {
	case f.Source == Unknown:
		return Wait
	case f.Source == Absent && f.Ledger == None:
		return Rest
	case (f.Source == Absent || f.Source == Other) && f.Ledger == Announced:
		return End // The source has deleted the topic before its copy began.
	case f.Source == Absent, f.Source == Other && f.Ledger == Retired:
		return Clear // The source no longer has the topic that the note is about.
	case f.Ledger == Retired:
		return Leave
	case f.Destination != Absent:
		return TakeOver
	case f.Source == Echo:
		return Leave
	}
	return Mirror
}
