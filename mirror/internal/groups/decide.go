package groups

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Reason is the sync state of a group's offset of one partition, or of a whole group: either copied to the destination, or the reason why
// not. It appears in the log, as a metric label, and in the output of `lockstep describe`.
type Reason uint8

// These are the values of Reason. All except Synced and BeforeBegin mean that nothing is committed on the destination.
const (
	Synced                 Reason = iota + 1
	HasMembers                    // the group has members on the destination
	ClientCommitted               // a client has committed a different offset on the destination, which is kept
	Stopped                       // the partition is STOPPED or being failed over, so clients write to the destination
	NotReady                      // the copy's end is not known now, because the partition is in LOG_ALIGNMENT or is recovering
	EpochUnknown                  // the commit's leader epoch has not been mirrored yet
	EndBehind                     // the known end of the copy lies below the committed offset, and the log was not truncated
	NoSourceOffset                // the source has the offset -1, or has no offset any more
	InvalidOffset                 // the source's offset or leader epoch is outside the valid range
	SourceDenied                  // no right to describe the group or topic on the source
	DestinationDenied             // no right to read or commit the group on the destination
	SourceUnavailable             // the source's coordinator doesn't respond
	DestinationUnavailable        // the destination's coordinator doesn't respond
	Refused                       // the destination refuses the commit; the error says why
	ShareUnsupported              // one of the clusters can't describe or alter share groups' offsets
	// the offset waits until the mirror has copied all records that the source had when the offset was read (R9)
	OutputBehind
	BeforeBegin // the source's offset lies before the copy's start, so the copy's start is committed instead
	reasonEnd
)

var reasonNames = [reasonEnd]string{
	"", "synced", "active_here", "moved_here", "stopped", "not_mirroring", "epoch_unknown", "end_behind", "no_offset", "garbled_offset",
	"denied_source", "denied_destination", "no_coordinator_source", "no_coordinator_destination", "refused", "share_group", "output_behind",
	"before_begin",
}

func (r Reason) String() string { return reasonNames[r] }

// Offset is a consumer group's committed offset of one partition, with the commit's leader epoch. At is -1 if the group has no commit, and
// Epoch is -1 if the commit has no leader epoch.
type Offset struct {
	At    int64
	Epoch int32
}

var noOffset = Offset{-1, -1}

// withEpochOnlyIf returns o, but without its leader epoch if the client's commit, own, has no epoch. The reason is that sarama repeats the
// epoch that it has fetched in all its later commits (sarama/offset_manager.go). If Lockstep added an epoch, the next move to another
// cluster would rewind the group to the end of that epoch.
func (o Offset) withEpochOnlyIf(own Offset) Offset {
	if own.Epoch < 0 {
		o.Epoch = -1
	}
	return o
}

// Bounds is a snapshot of a partition's copy: its start and end offsets, its leader epochs and whether it is failed over. It is taken once
// per sync cycle, and all groups' committed offsets of the partition are checked against it.
type Bounds struct {
	Log      *epoch.Log
	Start    int64 // the log start offset that clients see
	End      int64 // the offset after the last record that clients see
	Position int64 // the first source offset that is not mirrored; at least End
	// Verified is a leader epoch in which the source has confirmed that its log matches the copy up to Position. It is -1 if there is no
	// such epoch.
	Verified   int32
	Final      bool // End was read again for the failover, and won't change
	FailedOver bool // the partition is STOPPED, and clients have written any records above End
	Rebuild    Rebuild
	Refill     Refill

	Omitted int64 // how many offsets below Start the source still has
	// the source's new log start offset while it waits for other partitions to catch up (at the commit barrier), otherwise 0
	NextStart int64
	TopicID   [16]byte // the id of the source's topic that was mirrored; zero if the topic has no id
	Replaced  bool     // the source now has another topic of the same name, whose offsets don't apply to this copy
	// The partition fails over after a switch has decided to move the clients, so its groups may already be committing on the destination.
	SwitchDecided bool
	WasFetching   bool // the mirror was fetching the partition until the failover began
}

// Refill is a range of offsets that a failback has truncated although both clusters had the records. The records are mirrored again at the
// same offsets, so groups whose offsets lie inside the range are not rewound (R7).
type Refill struct{ From, To int64 }

// Rebuild describes the last time that the copy of a compacted partition was written anew (H15). The sync of group offsets needs it to
// avoid mistaking that rewrite for a truncation. The offsets below At kept their records. Gen is the number (generation) of the log's
// newest range of offsets at that time.
type Rebuild struct {
	Done bool
	Gen  int16
	At   int64
}

// failbackTruncation finds out whether a failback has truncated records that clients wrote to this cluster. It examines the newest
// completed range of such records (a native span). It returns the offset of the truncation and the offset at which the range had ended
// before, or -1 for both.
//
// The log need not be read, because within such a range the broker's offsets and the clients' offsets differ by a constant.
func failbackTruncation(l *epoch.Log) (at, upTo int64) {
	for i := len(l.Spans) - 2; i >= 0; i-- {
		s, next := &l.Spans[i], &l.Spans[i+1]
		if s.Kind == epoch.Native {
			if n := next.PStart - s.PStart; n > next.VStart-s.VStart {
				return next.VStart, s.VStart + n
			}
			return -1, -1
		}
	}
	return -1, -1
}

// truncatedSince compares two versions of a log, and returns the lowest offset at which the log was truncated in between, or -1. The older
// version, old, ended at the offset end. Records that a rebuild of a compacted partition has merely written anew don't count as truncated.
func truncatedSince(old, now *epoch.Log, end int64, rebuild Rebuild) int64 {
	lowest := int64(-1)
	if old == nil || old == now {
		return lowest
	}
	for i := len(now.Spans) - 1; i >= 0; i-- {
		s := &now.Spans[i]
		if slices.ContainsFunc(old.Spans, func(o epoch.Span) bool { return o.Kind == s.Kind && o.Gen == s.Gen && o.PStart == s.PStart }) {
			break
		}
		if rebuild.Done && s.Kind == epoch.Mirrored && s.Gen == rebuild.Gen {
			if rebuild.At < end && (lowest < 0 || rebuild.At < lowest) {
				lowest = rebuild.At
			}
			break
		}
		if s.VStart < end {
			lowest = s.VStart
		}
	}
	return lowest
}

// validateEpoch lowers a commit to the end of its leader epoch in the copy, as a consumer that starts from the commit would do (H13). ok is
// false if the copy doesn't know that epoch yet.
func (b *Bounds) validateEpoch(c Offset) (_ Offset, ok bool) {
	if c.Epoch < 0 {
		return c, true
	}
	e, end := b.Log.EndOffsetFrom(c.Epoch, b.Start, b.Position)
	if e >= 0 {
		return Offset{min(c.At, end), e}, true
	}
	if c.Epoch <= b.Verified {
		// The source has no record of the commit's epoch below Position, and has confirmed Position in that epoch or a later one. So the
		// commit's epoch ends at or above Position.
		at := min(c.At, b.Position)
		return Offset{at, b.Log.Chain.At(at - 1)}, true
	}
	return c, false
}

// clamp moves a validated commit into the range between the copy's start and end.
func (b *Bounds) clamp(c Offset) Offset {
	off := max(b.Start, min(b.End, c.At))
	e := c.Epoch
	if off != c.At || e < 0 {
		e = b.Log.Chain.At(max(off-1, b.Start)) // Consumers commit the epoch of the last record that they have read.
	}
	return Offset{off, e}
}

// aboveTruncation reports whether a commit on the destination refers to truncated records. Its group would then skip the records that
// replace them. truncatedAt is the lowest truncation since the group was last compared, or -1.
func (b *Bounds) aboveTruncation(c Offset, truncatedAt int64) bool {
	if b.Final && c.At > b.End {
		return true
	}
	if c.Epoch < 0 {
		return truncatedAt >= 0 && c.At > truncatedAt
	}
	if truncatedAt >= 0 && c.At > truncatedAt && c.Epoch <= b.Log.Chain.At(truncatedAt-1) {
		return true // The records after the truncation have a later epoch than the commit, even if none has been mirrored yet.
	}
	e, end := b.Log.EndOffsetFrom(c.Epoch, b.Start, b.Position)
	if e < 0 {
		// The log has no end for the commit's leader epoch. MaxEpoch is the highest epoch that the log has ever had. So if the commit's
		// epoch is at most MaxEpoch, its records were truncated. A higher epoch has yet to be mirrored.
		return c.Epoch <= b.Log.MaxEpoch
	}
	// A commit beyond the end of its leader epoch refers to truncated records. But in the newest epoch, such a commit may still be valid:
	// either the known end is out of date, or only the next epoch will show where this epoch ends.
	return c.At > end && c.Epoch != b.Log.Chain.Newest()
}

// Decision says what to do with one group's offset of one partition on the destination: whether to commit, which offset, and the resulting
// sync state. Committing the offset -1 means deleting the offset.
type Decision struct {
	Commit bool
	To     Offset
	Reason Reason
}

// OffsetFacts holds the extra inputs for deciding whether a group's offset is copied to the destination, besides the two clusters' offsets
// and the log. Examples are who wrote the destination's offset, and whether the group has members there.
type OffsetFacts struct {
	SourceUnknown bool // the source's offset is not known, which is not the same as the source having no offset
	Origin        Origin
	Members       bool    // the group has members on the destination
	AtFailover    *Offset // the offset that the destination had at the failover, or nil if that is unknown
	Overrides
}

// Decide applies [rule] to the source's commit and the destination's commit. k may be nil. truncatedAt is the lowest truncation since the
// group was last compared, or -1.
func Decide(src, dst Offset, k *OffsetFacts, b *Bounds, truncatedAt int64) Decision {
	if k == nil {
		k = &OffsetFacts{}
	}
	s := ruleInput{origin: k.Origin, members: k.Members, failedOver: b.FailedOver, Overrides: k.Overrides}
	var to Offset
	s.src, to = b.classifySource(src, k)
	s.dst = b.classifyDestination(src, to, dst, truncatedAt)
	do, why := rule(s)
	switch do {
	case copyOffset:
		return Decision{true, to, why}
	case lowerOffset:
		return Decision{true, b.lowerToTruncation(dst, truncatedAt), why}
	case deleteOffset:
		return Decision{true, noOffset, why}
	}
	committedAfterFailover := why == ClientCommitted && b.FailedOver
	if why == Synced || committedAfterFailover {
		// Nothing is committed, because the offsets match, or because a client has committed on the destination after the failover. To is
		// still set to the source's offset, adjusted to the copy. So the caller can remember a matching offset as copied by Lockstep.
		return Decision{To: to, Reason: why}
	}
	return Decision{Reason: why}
}

// classifySource classifies the source's commit for [rule], and returns the commit as adjusted to the copy.
func (b *Bounds) classifySource(src Offset, k *OffsetFacts) (sourceCase, Offset) {
	switch {
	case src.At == -1 && k.SourceUnknown:
		return srcUnknown, noOffset
	case src.At == -1:
		return srcNone, noOffset
	case src.At < 0 || src.At > epoch.MaxVirtualOffset || src.Epoch < -1:
		return srcInvalid, noOffset
	}
	v, ok := b.validateEpoch(src)
	if !ok {
		return srcEpochUnknown, noOffset
	}
	to := b.clamp(v).withEpochOnlyIf(src)
	if k.AtFailover != nil && k.AtFailover.At == to.At {
		return srcUnchanged, to
	}
	return srcCommitted, to
}

// classifyDestination classifies the destination's commit, dst, for [rule]. to is the source's commit as adjusted to the copy.
func (b *Bounds) classifyDestination(src, to, dst Offset, truncatedAt int64) destinationCase {
	switch {
	case dst.At < 0:
		return dstNone
	case dst == to, b.FailedOver && dst.At == to.At:
		return dstEqual
	case dst.At <= to.At:
		return dstBehind
	case b.FailedOver:
		return dstAhead
	case b.aboveTruncation(dst, truncatedAt):
		return dstTruncated
	case dst.At <= b.resumeOffset(src, to):
		return dstAboveEnd
	}
	return dstAhead
}

// resumeOffset returns the offset at which the source's group would continue. That is normally the parameter to, which is the source's
// commit as adjusted to the copy. But the adjustment may only have lowered the commit to the copy's known end, which may be out of date. In
// that case, the original offset counts (M23).
func (b *Bounds) resumeOffset(src, to Offset) int64 {
	if to.At >= b.End && !b.Final {
		return max(src.At, to.At)
	}
	return to.At
}

// skips returns how many offsets a group would skip if it continued at dst instead of the source's offset.
func (b *Bounds) skips(src, dst Offset) int64 {
	kind, to := b.classifySource(src, &OffsetFacts{})
	if kind != srcCommitted {
		to = src
	}
	return max(dst.At-b.resumeOffset(src, to), 0)
}

// lowerToTruncation lowers a commit on the destination to the offset at which the log was truncated. It is used for a group that has no
// offset on the source. The group then skips none of the records that replace the truncated records (H13).
func (b *Bounds) lowerToTruncation(c Offset, truncatedAt int64) Offset {
	v, ok := b.validateEpoch(c)
	if !ok || c.Epoch < 0 {
		v.Epoch = -1
	}
	if truncatedAt >= 0 {
		v.At = min(v.At, truncatedAt)
	}
	return b.clamp(v).withEpochOnlyIf(c)
}
