package groups

// This file holds the single rule that decides what happens to a group's offset of one partition. The rule has no side effects and covers
// every input. decide.go turns the offsets into the rule's input, and apply.go carries out the rule's result.

// sourceCase classifies a group's committed offset on the source, for example as unknown, deleted or valid. It is one input of the rule
// that decides whether the offset is copied to the destination.
type sourceCase uint8

const (
	// no usable offset yet: the source has not responded, or the only offset that was read may not be copied until the mirror has caught up
	srcUnknown      sourceCase = iota
	srcNone                    // no offset: the group or the offset was deleted, or has expired
	srcInvalid                 // the offset or the leader epoch is outside the valid range
	srcEpochUnknown            // a commit in a leader epoch that is not mirrored yet
	srcCommitted               // a valid offset
	srcUnchanged               // the same offset that the failover has copied
	sourceCaseEnd
)

// destinationCase classifies a group's committed offset on the destination relative to its offset on the source, for example as behind,
// equal or ahead. It is one input of the rule that decides whether the source's offset is copied.
type destinationCase uint8

const (
	dstNone destinationCase = iota // no offset
	// the destination's commit is lower than the source's, or has the same offset with another leader epoch
	dstBehind
	dstEqual // the same offset
	// the destination's commit is above the known end of the copy, but not above the group's commit on the source
	dstAboveEnd
	dstAhead     // a higher offset, or any offset if the source has none
	dstTruncated // an offset that refers to truncated records
	destinationCaseEnd
)

// Origin says who wrote a group's committed offset on the destination: Lockstep, as a copy of the source's offset, or a client. It decides
// whether Lockstep may lower or delete the offset. The ledger stores it for the next instance that mirrors the partition.
type Origin uint8

// These are the values of Origin.
const (
	OriginUnknown Origin = iota // nothing is known
	// Lockstep copied the destination's offset, or may overwrite it because the group's most recent commit was on the source
	OriginSource
	OriginClient      // a client has committed the offset on the destination
	OriginClientAhead // a client's offset that was ahead of the source's at the failover, and has not changed since
	originEnd
)

// Overrides holds the operator's options of `lockstep groups sync`. They let Lockstep overwrite group offsets on the destination that it
// would normally leave alone.
type Overrides struct {
	Force  bool // move a group forward even if it has committed on the destination since the failover
	Rewind bool // lower the offset of a group that would skip records
}

// ruleInput holds all inputs of the rule that decides whether a group's offset of one partition is copied, lowered, deleted or kept on the
// destination. It describes both clusters' offsets as categories instead of numbers.
type ruleInput struct {
	src        sourceCase
	dst        destinationCase
	origin     Origin
	members    bool // the group has members on the destination
	failedOver bool // the partition is STOPPED, so clients commit on the destination
	Overrides
}

// offsetAction is what the sync does to a group's committed offset on the destination: keep it, overwrite it with the source's offset,
// lower it after a truncation, or delete it.
type offsetAction uint8

const (
	keepOffset   offsetAction = iota
	copyOffset                // commit the source's offset
	lowerOffset               // commit the offset at which the log was truncated
	deleteOffset              // delete the offset
)

// rule returns what to do with an offset, and the offset's sync state afterwards. If the state is HasMembers, the action has to wait until
// the group's members have left.
func rule(s ruleInput) (offsetAction, Reason) {
	do, why := keepOffset, NoSourceOffset
	switch s.src {
	case srcInvalid:
		why = InvalidOffset
	case srcEpochUnknown:
		why = EpochUnknown
	case srcUnknown, srcNone:
		do, why = withoutOffset(s)
	case srcCommitted, srcUnchanged:
		if s.failedOver {
			do, why = afterFailover(s)
		} else {
			do, why = whileMirrored(s)
		}
	}
	if do != keepOffset && s.members {
		why = HasMembers
	}
	return do, why
}

// withoutOffset is the rule for a group that has no known offset on the source. It deletes the destination's offset only if Lockstep has
// copied that offset. Even a copied offset is kept while the group has members on the destination, because they may be using it. It is also
// kept after a failover, because it is then the group's only offset.
func withoutOffset(s ruleInput) (offsetAction, Reason) {
	switch {
	case s.failedOver || s.dst == dstNone:
		// After a failover nothing is changed. And if the destination has no offset, there is nothing to change.
	case s.src == srcNone && s.origin == OriginSource && !s.members:
		return deleteOffset, NoSourceOffset
	case s.dst == dstTruncated:
		// The destination's offset refers to records that were truncated from the copy. It is lowered, so that the group doesn't skip the
		// records that replace them (H13).
		return lowerOffset, Synced
	}
	return keepOffset, NoSourceOffset
}

func whileMirrored(s ruleInput) (offsetAction, Reason) {
	switch {
	case s.dst == dstEqual:
		return keepOffset, Synced
	case s.dst == dstAboveEnd:
		// The destination's offset lies above the copy's known end, but that end may be out of date. The offset is kept, because lowering
		// it would rewind the group (M23).
		return keepOffset, EndBehind
	case s.dst == dstAhead && s.origin != OriginSource && !s.Rewind:
		return keepOffset, ClientCommitted // A client may have committed the destination's offset, so it is lowered only at an operator's request.
	}
	return copyOffset, Synced
}

// afterFailover decides what to do with a group's offset after the partition has been failed over. If a client has committed on the
// destination, that commit is kept, and the returned reason is ClientCommitted. Sometimes Lockstep can't tell whether a client has
// committed, because it doesn't know the offset at the failover. The destination's offset may then be raised, but is never lowered.
func afterFailover(s ruleInput) (offsetAction, Reason) {
	forward := s.dst == dstNone || s.dst == dstBehind
	switch {
	case s.dst == dstEqual:
		return keepOffset, Synced
	case s.origin == OriginClientAhead && !forward:
		// A client had committed on the destination before the failover, and that offset was ahead of the source's. It is lowered only at
		// an operator's request.
		if s.Rewind {
			return copyOffset, Synced
		}
	case s.src == srcUnchanged:
		// The source's offset has not changed since the failover, so copying it would only undo the clients' commits on the destination.
		return keepOffset, Synced
	case s.origin == OriginSource:
		return copyOffset, Synced // No client has changed the destination's offset since the failover.
	case forward && (s.origin != OriginClient || s.Force):
		// The group moves forward. If a client is known to have committed on the destination, this needs the operator's Force option.
		return copyOffset, Synced
	}
	return keepOffset, ClientCommitted
}
