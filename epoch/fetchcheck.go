package epoch

// FetchCheck holds a Fetch's arguments for one partition and that partition's current bounds. All offsets are virtual.
type FetchCheck struct {
	Offset             int64
	CurrentLeaderEpoch int32 // -1: not given
	LastFetchedEpoch   int32 // -1: not given
	LeaderEpoch        int32 // the current epoch shown
	Start              int64 // virtual log start shown
	VirtualEnd         int64 // end of the last live batch
	Position           int64 // >= VirtualEnd: first source offset not yet mirrored
	EverShown          int64 // highest end or position shown since the last cut
}

// FetchAnswer is the outcome of the checks that a broker makes before it reads for a Fetch.
type FetchAnswer uint8

// These are the results of CheckFetch. The zero value is not a result.
const (
	FetchRead         FetchAnswer = iota + 1
	FetchEmpty                    // offset in (VirtualEnd, Position]: nothing to read yet (hazard H11)
	FetchFenced                   // FENCED_LEADER_EPOCH
	FetchUnknownEpoch             // UNKNOWN_LEADER_EPOCH
	FetchOutOfRange               // OFFSET_OUT_OF_RANGE
	FetchDiverging                // no records, DivergingEpoch
	FetchNotAvailable             // OFFSET_NOT_AVAILABLE: the offset was shown before and has not been cut (H12)
)

var fetchAnswerNames = [...]string{"none", "read", "empty", "fenced", "unknown-epoch", "out-of-range", "diverging", "not-available"}

// String returns the answer's name for logs and metric labels.
func (a FetchAnswer) String() string {
	if int(a) < len(fetchAnswerNames) {
		return fetchAnswerNames[a]
	}
	return "unknown"
}

// Destructive reports whether the answer makes a client discard its position or records. The proxy must re-read ledger
// and tail before it gives such an answer, because it may only be lagging (H12).
func (a FetchAnswer) Destructive() bool { return a == FetchOutOfRange || a == FetchDiverging }

// CheckFetch applies a broker's checks, in their order, to the virtual log. The Entry
// is the diverging epoch and its end offset, (-1, -1) for any other answer.
func (l *Log) CheckFetch(c FetchCheck) (FetchAnswer, Entry) {
	none := Entry{Epoch: -1, Start: -1}
	if c.CurrentLeaderEpoch >= 0 {
		switch {
		case c.CurrentLeaderEpoch < c.LeaderEpoch:
			return FetchFenced, none
		case c.CurrentLeaderEpoch > c.LeaderEpoch:
			return FetchUnknownEpoch, none
		}
	}
	// An offset above the position may have been shown before. Then this instance lags, or a new leader's high
	// watermark does.
	behind := c.Offset > c.Position && c.Offset <= c.EverShown
	if c.LastFetchedEpoch >= 0 {
		e, end := l.EndOffsetFrom(c.LastFetchedEpoch, c.Start, c.Position)
		switch {
		case e < 0 && l.EpochAhead(c.LastFetchedEpoch, c.LeaderEpoch):
			return FetchUnknownEpoch, none
		case e < 0 || c.Offset < c.Start:
			return FetchOutOfRange, none
		case behind && e == c.LastFetchedEpoch && end == c.Position:
			return FetchNotAvailable, none
		case e < c.LastFetchedEpoch || end < c.Offset:
			return FetchDiverging, Entry{Epoch: e, Start: end}
		}
	}
	switch {
	case c.Offset < c.Start:
		return FetchOutOfRange, none
	case behind:
		return FetchNotAvailable, none
	case c.Offset > c.Position:
		return FetchOutOfRange, none
	case c.Offset > c.VirtualEnd:
		return FetchEmpty, none
	}
	return FetchRead, none
}

// TruncateTo returns the offset t to which a follower cuts when the source answers its last epoch with (epoch, end). If
// again is set, the follower asks again with the newest epoch that remains
// (AbstractFetcherThread.getOffsetTruncationState). localEnd is the follower's position.
//
// If end is -1, the source doesn't know the epoch. Then t is -1, and the caller must find out why before it cuts.
func (c Chain) TruncateTo(epoch int32, end, localEnd int64) (t int64, again bool) {
	if end < 0 {
		return -1, false
	}
	if epoch < 0 || len(c) == 0 {
		return min(end, localEnd), false
	}
	if c[0].Epoch > epoch {
		// The source has none of the local epochs. A cut that removes nothing would get the same answer for ever, so in
		// that case cut to the first local epoch's start. Kafka's own look-up goes there at once.
		if end < localEnd {
			return end, false
		}
		return min(c[0].Start, localEnd), false
	}
	f, fo := c.EndOffsetFor(epoch, localEnd)
	switch f {
	case epoch:
		return min(fo, end, localEnd), false
	case -1: // epoch lies above all local epochs
		return min(end, localEnd), false
	}
	return min(fo, localEnd), true
}

// RangeAction is the mirror's reaction to OFFSET_OUT_OF_RANGE from the source.
type RangeAction uint8

// These are the results of OutOfRange. The zero value is not a result.
const (
	RangeGoOn    RangeAction = iota + 1 // continue at the position
	RangeCut                            // cut to the end of the source's log, which is shorter
	RangeRestart                        // retention has passed the position, so Restart at the source's start and report the gap
)

// OutOfRange returns the action and the offset at which to continue. sourceStart and sourceEnd must be freshly read.
func OutOfRange(position, sourceStart, sourceEnd int64) (a RangeAction, at int64) {
	switch {
	case sourceEnd < position:
		return RangeCut, sourceEnd
	case sourceStart > position:
		return RangeRestart, sourceStart
	}
	return RangeGoOn, position
}

// HighWatermark returns the high watermark to show in a Fetch response whose last batch is last, which is zero for an empty
// response. Clients see virtual offsets (V), while the broker has physical ones (P). hw is the broker's physical high
// watermark, and knownEnd is the newest virtual end known to lie below it.
func (l *Log) HighWatermark(last Placed, hw, knownEnd int64) int64 {
	end := max(last.VEnd, knownEnd)
	if last.PEnd <= last.P {
		return end // The response is empty, so there is no batch to count from.
	}
	if open := len(l.Spans) - 1; open >= 0 && last.Span == open && l.Spans[open].Kind == Native {
		// The last batch lies in the open native span, which holds what clients have written since the failover. There each
		// further physical offset adds one virtual offset. Elsewhere hidden batches may lie below hw, and consumers would never
		// reach a high watermark that counted them (H14).
		end = max(end, last.VEnd+hw-last.PEnd)
	}
	return end
}
