package groups

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Reason is the sync state of a group's offset of one partition, or of a whole group: either copied to the destination, or the reason why
// not. It appears in the log, as a metric label, and in the output of `lockstep describe`.
type Reason uint8

// These are the sync states of a group's offset. With Synced and BeforeBegin, Lockstep commits the offset on the destination if that is
// needed. Each other value says why Lockstep doesn't commit the offset now.
const (
	Synced          Reason = iota + 1
	HasMembers             // the group has members on the destination
	ClientCommitted        // a client has committed a different offset on the destination, which is kept
	Stopped                // the partition is STOPPED or being failed over, so clients write to the destination
	NotReady               // the copy's end is not known now, because the partition is in LOG_ALIGNMENT or is recovering
	EpochUnknown           // the commit's leader epoch has not been mirrored yet
	// the group's offset on the destination lies above the known end of the copy; it is kept, because that end may be out of date
	EndBehind
	NoSourceOffset         // the source has the offset -1, or has no offset any more
	InvalidOffset          // the source's offset or leader epoch is outside the valid range
	SourceDenied           // no right to describe the group or topic on the source
	DestinationDenied      // no right to read or commit the group on the destination
	SourceUnavailable      // the source's coordinator doesn't respond
	DestinationUnavailable // the destination's coordinator doesn't respond
	Refused                // the destination refuses the commit; the error says why
	ShareUnsupported       // one of the clusters can't describe or alter share groups' offsets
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

// withEpochOnlyIf returns o, and removes its leader epoch if the client's original commit has none. The parameter own is that original
// commit.
//
// Lockstep must not add an epoch, because sarama fetches the committed epoch once and then sends it with every later commit
// (sarama/offset_manager.go). At the next move to another cluster, such a commit would be lowered to the end of that old epoch.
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
	FailedOver bool // the partition is STOPPED; if there are records above End, clients wrote them
	Rebuild    Rebuild
	Refill     Refill

	// the number of offsets before Start that the source still has, but that were not copied, for example because of topics.begin_at
	Omitted int64
	// NextStart is the source's new log start offset, or 0 if the copy already has it. It is applied to the copy only when the other
	// partitions have caught up with the source.
	NextStart int64
	TopicID   [16]byte // the id of the source's topic that was mirrored; zero if the topic has no id
	Replaced  bool     // the source now has another topic of the same name, whose offsets don't apply to this copy
	// The partition fails over after a switch has decided to move the clients, so its groups may already be committing on the destination.
	SwitchDecided bool
	WasFetching   bool // the mirror was fetching the partition until the failover began
}

// Refill is a range of offsets that a failback has truncated and will mirror again. To remove a whole transaction, a failback may have to
// truncate records that both clusters have (R7). Those records return at the same offsets, so a group whose offset lies inside the range is
// not rewound.
type Refill struct{ From, To int64 }

// Rebuild describes the last time that Lockstep wrote the copy of a compacted partition anew (H15). The sync of group offsets needs it to
// avoid mistaking that rewrite for a truncation. Only the offsets from At upwards count as truncated. Gen is the generation, a number that
// identifies the newly written part of the log.
type Rebuild struct {
	Done bool
	Gen  int16
	At   int64
}

// failbackTruncation finds out whether a failback has truncated records that clients wrote to this cluster. It examines the last period of
// clients' writes that has ended (a native span). It returns the log's end offset after the truncation (at) and before the truncation
// (upTo), or -1 for both.
//
// No records have to be read. The span was truncated if it covers more of the broker's offsets than of the offsets that clients see.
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
		// The copy has no record of the commit's leader epoch. But the source has confirmed, in that epoch or a later one, that its log
		// matches all that is mirrored. So the commit is valid at least up to Position, the first offset that is not mirrored.
		at := min(c.At, b.Position)
		return Offset{at, b.Log.Chain.At(at - 1)}, true
	}
	return c, false
}

// clamp returns the commit with its offset limited to the range between the copy's start and end. The caller must already have checked the
// commit's leader epoch, as validateEpoch does.
func (b *Bounds) clamp(c Offset) Offset {
	off := max(b.Start, min(b.End, c.At))
	e := c.Epoch
	if off != c.At || e < 0 {
		e = b.Log.Chain.At(max(off-1, b.Start)) // Consumers commit the epoch of the last record that they have read.
	}
	return Offset{off, e}
}

// aboveTruncation reports whether a commit on the destination refers to truncated records. Its group would then skip the records that
// replace them. truncatedAt is the lowest offset at which the copy was truncated since this commit was last checked, or -1.
func (b *Bounds) aboveTruncation(c Offset, truncatedAt int64) bool {
	if b.Final && c.At > b.End {
		return true
	}
	if c.Epoch < 0 {
		return truncatedAt >= 0 && c.At > truncatedAt
	}
	if truncatedAt >= 0 && c.At > truncatedAt && c.Epoch <= b.Log.Chain.At(truncatedAt-1) {
		// The commit lies above the truncation, but its leader epoch is no newer than that of the last remaining record. The replacing
		// records will have a later epoch, so the commit refers to truncated records.
		return true
	}
	e, end := b.Log.EndOffsetFrom(c.Epoch, b.Start, b.Position)
	if e < 0 {
		// The log has no end for the commit's leader epoch. MaxEpoch is the highest epoch that the log has ever had. So if the commit's
		// epoch is at most MaxEpoch, its records were truncated. A higher epoch has yet to be mirrored.
		return c.Epoch <= b.Log.MaxEpoch
	}
	// A commit beyond the end of its leader epoch refers to truncated records. The newest epoch is an exception, because its real end is
	// not known yet: more of its records may still be mirrored.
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
	SourceUnknown bool // it is not known yet whether the group has an offset on the source
	Origin        Origin
	Members       bool    // the group has members on the destination
	AtFailover    *Offset // the offset that the destination had at the failover, or nil if that is unknown
	Overrides
}

// Decide decides whether a group's offset on the destination is kept, overwritten with the source's offset, lowered or deleted. src and dst
// are the group's commits on the two clusters. truncatedAt is the lowest offset at which the copy was truncated since dst was last checked,
// or -1. k may be nil.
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
		// Nothing is committed, because the two clusters' offsets match, or because a client has committed on the destination after the
		// failover. The decision still carries the source's offset in its field To. If the offsets match, the caller remembers that offset
		// as copied by Lockstep.
		return Decision{To: to, Reason: why}
	}
	return Decision{Reason: why}
}

// classifySource says whether a group's commit on the source is unknown, missing, invalid or usable. For a usable commit, it also returns
// the offset to commit on the destination. That offset is limited to the end of the commit's leader epoch, and to the copy's start and end.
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

// classifyDestination says whether a group's commit on the destination is missing, behind, equal or ahead, or refers to truncated records.
// It compares dst with the parameter to, which is the offset that Lockstep would commit for the source's commit src.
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

// resumeOffset returns the offset at which a group would continue according to its commit on the source, src. Normally that is the
// parameter to, which is src limited to the copy's start and end. But until a failover, the copy's known end can be out of date. So if src
// was lowered to that end, resumeOffset returns the original offset (M23).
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
