package groups

import (
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// Reason says what became of a group's offset of a partition, or of a
// whole group: word in the log, metric label, and in describe.
type Reason uint8

// The reasons; all but Synced and BeforeBegin mean that nothing is committed.
const (
	Synced       Reason = iota + 1
	Active              // it has members on the destination
	Moved               // a client's commit here differs from the source's, and stays
	Stopped             // the partition is STOPPED or on the way there: clients write here
	NotReady            // the partition's end is not known now: being aligned, or recovering
	EpochUnknown        // the commit's leader epoch has not been mirrored yet
	EndBehind           // the end known here lies below what was committed, and nothing was cut
	Null                // the source has an offset of -1, or none any more
	Garbled             // the source's offset or epoch can't be one
	Denied              // no right to describe the group or topic on the source
	DeniedHere          // no right to read or commit the group on the destination
	NoAnswer            // the source's coordinator can't be asked
	NoAnswerHere        // the destination's
	Refused             // the destination refuses the commit; the error says why
	Share               // a share group whose offsets one side doesn't tell, or doesn't let be set
	OutputBehind        // the offset waits for records that the source had when it was read (R9)
	BeforeBegin         // the source's offset lies before the copy's start, which is committed in its place
	reasonEnd
)

var reasonWords = [reasonEnd]string{
	"", "synced", "active_here", "moved_here", "stopped", "not_mirroring", "epoch_unknown", "end_behind", "no_offset", "garbled_offset",
	"denied_source", "denied_destination", "no_coordinator_source", "no_coordinator_destination", "refused", "share_group", "output_behind",
	"before_begin",
}

func (r Reason) String() string { return reasonWords[r] }

// Offset is a committed offset. At is -1 if there is none, and Epoch is -1 if the
// commit carries none.
type Offset struct {
	At    int64
	Epoch int32
}

var noOffset = Offset{-1, -1}

// like drops the epoch if the client's own commit has none. sarama repeats the epoch
// that it has fetched in all its commits (sarama/offset_manager.go). With one of ours, the
// next move would take its group back to that epoch's end.
func (o Offset) like(own Offset) Offset {
	if own.Epoch < 0 {
		o.Epoch = -1
	}
	return o
}

// Bounds are what a cycle knows of a partition: looked up once, used for
// all groups.
type Bounds struct {
	Log      *epoch.Log
	Start    int64 // virtual log start
	End      int64 // virtual end: of the last live batch
	Position int64 // first source offset not mirrored, >= end
	Verified int32 // a leader epoch of the source under which position was found on its branch; -1: none
	Exact    bool  // end is final, re-read for STOPPED
	Local    bool  // the partition is STOPPED, and offsets above End are local records
	Rebuild  Rebuild
	Refill   Refill

	Omitted   int64    // how many offsets below Start the source still has
	NextStart int64    // the source's log start, if it has yet to pass the gate; else 0
	TopicID   [16]byte // of the source's topic that was mirrored; zero if it has none
	Replaced  bool     // the source has another topic of that name now, whose offsets mean nothing here
	Due       bool     // the stop follows the decision of a switch, so the groups here lead their own life already
	Following bool     // the partition was fetching until its stop began
}

// Refill is a stretch that a failback cut although both clusters had it. It is
// mirrored again at the same offsets, so groups inside it keep theirs (R7).
type Refill struct{ From, To int64 }

// Rebuild is the newest switch to a compacted log that was written once more (H15). Offsets below At kept their
// records, and Gen was the open generation then.
type Rebuild struct {
	Done bool
	Gen  int16
	At   int64
}

// nativeCutOf returns where the newest closed native span was cut and where it had
// ended, or -1 if it was not cut. The ledger is enough to tell, because virtual and
// physical offsets differ by a constant in such a span.
func nativeCutOf(l *epoch.Log) (cut, upTo int64) {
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

// cutSince returns the lowest cut of a log since it was old and ended at end, or -1.
// The spans of a rebuilt log do not count as cuts.
func cutSince(old, now *epoch.Log, end int64, anew Rebuild) int64 {
	cut := int64(-1)
	if old == nil || old == now {
		return cut
	}
	for i := len(now.Spans) - 1; i >= 0; i-- {
		s := &now.Spans[i]
		if slices.ContainsFunc(old.Spans, func(o epoch.Span) bool { return o.Kind == s.Kind && o.Gen == s.Gen && o.PStart == s.PStart }) {
			break
		}
		if anew.Done && s.Kind == epoch.Mirrored && s.Gen == anew.Gen {
			if anew.At < end && (cut < 0 || anew.At < cut) {
				cut = anew.At
			}
			break
		}
		if s.VStart < end {
			cut = s.VStart
		}
	}
	return cut
}

// valid holds a commit to the virtual log by its own epoch, as a consumer that
// starts from it would (H13). ok is false while the epoch is not known here.
func (b *Bounds) valid(c Offset) (_ Offset, ok bool) {
	if c.Epoch < 0 {
		return c, true
	}
	e, end := b.Log.EndOffsetFrom(c.Epoch, b.Start, b.Position)
	if e >= 0 {
		return Offset{min(c.At, end), e}, true
	}
	if c.Epoch <= b.Verified {
		// An epoch in which the source has no record below our position, and the
		// position was found on the branch of a later one: the commit's end of
		// epoch lies at or above the position.
		at := min(c.At, b.Position)
		return Offset{at, b.Log.Chain.At(at - 1)}, true
	}
	return c, false
}

// clamp brings a valid commit into the range that is here.
func (b *Bounds) clamp(c Offset) Offset {
	off := max(b.Start, min(b.End, c.At))
	e := c.Epoch
	if off != c.At || e < 0 {
		e = b.Log.Chain.At(max(off-1, b.Start)) // of what was read last, as consumers commit it
	}
	return Offset{off, e}
}

// above reports whether a commit on the destination stands on records that were cut, so that its group would skip those that replace
// them. cut is the lowest cut since the group was looked at, or -1.
func (b *Bounds) above(c Offset, cut int64) bool {
	if b.Exact && c.At > b.End {
		return true
	}
	if c.Epoch < 0 {
		return cut >= 0 && c.At > cut
	}
	if cut >= 0 && c.At > cut && c.Epoch <= b.Log.Chain.At(cut-1) {
		return true // what comes at the cut is of a later epoch, also if none has come yet
	}
	e, end := b.Log.EndOffsetFrom(c.Epoch, b.Start, b.Position)
	if e < 0 {
		// The log has no end for the commit's leader epoch. MaxEpoch is the highest that it has ever had. So an epoch up to that one was
		// cut, and a higher one has yet to be mirrored.
		return c.Epoch <= b.Log.MaxEpoch
	}
	// A commit beyond the end of its leader epoch stands on records that were cut. In the newest epoch it may be valid all the
	// same: either the known end lags, or the next epoch to come will tell.
	return c.At > end && c.Epoch != b.Log.Chain.Newest()
}

// Decision is what to do about one group's offset of one partition. To commit no offset is to delete it.
type Decision struct {
	Commit bool
	To     Offset
	Reason Reason
}

// Known is what the rule needs beside the two offsets and the log.
type Known struct {
	Untold  bool // the source's offset is not known, which differs from having none
	Claim   Origin
	Members bool    // the group has members on the destination
	Left    *Offset // what the stop has left on the destination, if that is known
	Order
}

// Decide applies [rule] to the source's commit and the destination's. k may be nil, and cut is the lowest cut since the
// group was compared, or -1.
func Decide(src, dst Offset, k *Known, b *Bounds, cut int64) Decision {
	if k == nil {
		k = &Known{}
	}
	s := situation{claim: k.Claim, members: k.Members, stopped: b.Local, Order: k.Order}
	var to Offset
	s.there, to = b.there(src, k)
	s.here = b.here(src, to, dst, cut)
	do, why := rule(s)
	switch do {
	case follow:
		return Decision{true, to, why}
	case cutDown:
		return Decision{true, b.cutDown(dst, cut), why}
	case remove:
		return Decision{true, noOffset, why}
	}
	movedAfterStop := why == Moved && b.Local
	if why == Synced || movedAfterStop {
		// Nothing is committed: the offsets match (Synced), or a client's commit here stays after the failover. To still says where the
		// source's offset lies in this log, so that the caller can remember a matching offset as its copy.
		return Decision{To: to, Reason: why}
	}
	return Decision{Reason: why}
}

// there sorts the source's commit, and returns where it lies in this log.
func (b *Bounds) there(src Offset, k *Known) (there, Offset) {
	switch {
	case src.At == -1 && k.Untold:
		return untold, noOffset
	case src.At == -1:
		return gone, noOffset
	case src.At < 0 || src.At > epoch.MaxVirtualOffset || src.Epoch < -1:
		return garbled, noOffset
	}
	v, ok := b.valid(src)
	if !ok {
		return early, noOffset
	}
	to := b.clamp(v).like(src)
	if k.Left != nil && k.Left.At == to.At {
		return unchanged, to
	}
	return committed, to
}

// here sorts the destination's commit.
func (b *Bounds) here(src, to, dst Offset, cut int64) here {
	switch {
	case dst.At < 0:
		return missing
	case dst == to, b.Local && dst.At == to.At:
		return level
	case dst.At <= to.At:
		return behind
	case b.Local:
		return ahead
	case b.above(dst, cut):
		return onCut
	case dst.At <= b.place(src, to):
		return aboveEnd
	}
	return ahead
}

// place is where the source's group continues: at to, unless only the end that is known here has lowered that. Such an
// end may be out of date (M23).
func (b *Bounds) place(src, to Offset) int64 {
	if to.At >= b.End && !b.Exact {
		return max(src.At, to.At)
	}
	return to.At
}

// skips is the number of offsets that a group would leave out if it went on at dst.
func (b *Bounds) skips(src, dst Offset) int64 {
	kind, to := b.there(src, &Known{})
	if kind != committed {
		to = src
	}
	return max(dst.At-b.place(src, to), 0)
}

// cutDown is where a commit above a cut goes when the source has none: to the cut, so that the group skips none of the
// records that replace the lost ones (H13).
func (b *Bounds) cutDown(c Offset, cut int64) Offset {
	v, ok := b.valid(c)
	if !ok || c.Epoch < 0 {
		v.Epoch = -1
	}
	if cut >= 0 {
		v.At = min(v.At, cut)
	}
	return b.clamp(v).like(c)
}
