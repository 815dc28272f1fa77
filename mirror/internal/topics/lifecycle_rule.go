package topics

// A topic is identified by its id, not by its name. For one name, [Next] takes the state of the source, the destination and the ledger, and
// returns the next action. Each action is safe to repeat, and the caller checks the state again afterwards. This file does no I/O and reads
// no clock.

// Presence is the result of comparing a cluster's topic with the topic that the ledger stores under the same name. The topic may be absent,
// be the same, have more partitions, or be a different topic. Lockstep uses the result to detect deleted and recreated topics.
type Presence uint8

// These are the results of the comparison.
const (
	Unknown           Presence = iota // the cluster was not queried, or its response is inconclusive
	Absent                            // the cluster has no topic with this name
	Same                              // the same topic as in the ledger
	Grown                             // the same topic, with partitions that are not in the ledger
	Other                             // a different topic from the one in the ledger
	Doubtful                          // a topic that may or may not be the same
	MirroredFromLocal                 // the source's topic is itself a copy, made by a mirror in the opposite direction
)

// Stage is a topic's stage in its lifecycle according to the ledger, such as registered, mirrored, failed over or being deleted. It is one
// of the inputs from which [Next] decides what to do with the topic.
type Stage uint8

// These are the stages of a topic in the ledger.
const (
	// None means that the ledger has nothing about the topic.
	None       Stage = iota
	Registered       // the topic has ledger entries, but copying has not begun
	Mirroring        // the topic is being mirrored
	Suspended        // the copy is STOPPED for a switch, and will be mirrored again
	FailedOver       // the topic has failed over, so it belongs to this cluster's clients
	Dropping         // the copy is to be deleted
	Ending           // the copy is gone, and its ledger entries are being removed
	Ended            // the ledger entries are removed, and a source topic with this name may be mirrored
	Retired          // the topic was deleted on this cluster after a failover, and must not be mirrored again
)

// Action is the next step that Lockstep must take for a topic, such as mirroring it, keeping its copy or deleting its copy. [Next] chooses
// the Action.
type Action uint8

// These are the actions. The zero value is not an action.
const (
	Wait            Action = iota + 1 // do nothing yet, because too little is known
	NoChange                          // change nothing on the destination
	Mirror                            // create the destination's topic, or update it to match the source's
	TakeOver                          // mirror into an existing destination topic, if that loses no records
	Skip                              // don't mirror the source's topic
	Adopt                             // enter the destination's new partitions in the ledger as STOPPED
	Keep                              // keep the copy of a topic that the source has deleted, and warn
	Freeze                            // copy no new partitions or configs, and let the operator decide
	MarkForDeletion                   // store in the ledger that the copy is to be deleted
	Delete                            // delete the copy
	MarkEnding                        // store in the ledger that the topic's entries are obsolete
	RemoveEntries                     // remove the topic's ledger entries
	ClearNote                         // remove the topic's deletion note
)

// Facts is the input from which [Next] decides what to do with a topic: the topic's state on the source, on the destination and in the
// ledger.
type Facts struct {
	Source, Destination Presence
	Stage               Stage
	// Due is true if the mirror is configured to delete the copies of deleted topics, and the time for this topic has come.
	Due bool
}

// Next returns the next action for a topic. The cases that don't depend on the source come first, so that a failed-over topic needs no
// source.
func Next(f Facts) Action {
	dst := f.Destination
	switch {
	case f.Stage == Ending:
		return RemoveEntries
	case dst == Unknown || dst == Doubtful || dst == MirroredFromLocal:
		return Wait
	case f.Stage == None || f.Stage == Registered || f.Stage == Ended || f.Stage == Retired:
		return nextWithoutCopy(f)
	case dst == Absent || dst == Other:
		return MarkEnding // The destination no longer has the topic that the ledger describes.
	case f.Stage == Dropping:
		return Delete
	case f.Stage == FailedOver && dst == Grown:
		return Adopt
	case f.Stage == FailedOver:
		return NoChange
	}
	switch gone := f.Source == Absent || f.Source == Other; {
	case f.Source == Unknown:
		return Wait
	case gone && f.Due:
		return MarkForDeletion
	case gone:
		return Keep
	case f.Stage == Suspended:
		return NoChange
	case f.Source == Doubtful:
		return Freeze
	}
	return Mirror
}

func nextWithoutCopy(f Facts) Action {
	switch {
	case f.Source == Unknown:
		return Wait
	case f.Source == Absent && f.Stage == None:
		return NoChange
	case (f.Source == Absent || f.Source == Other) && f.Stage == Registered:
		return MarkEnding // The source has deleted the topic before its copy began.
	case f.Source == Absent, f.Source == Other && f.Stage == Retired:
		return ClearNote // The source no longer has the topic, so the ledger entry about the topic's deletion is obsolete.
	case f.Stage == Retired:
		return Skip
	case f.Destination != Absent:
		return TakeOver
	case f.Source == MirroredFromLocal:
		return Skip
	}
	return Mirror
}
