package epoch

// FetchCheck is the input for validating one partition of a client's Fetch request: the request's offset and epochs, and the partition's
// current bounds. All offsets are those that clients see.
type FetchCheck struct {
	Offset             int64
	CurrentLeaderEpoch int32 // -1 if the request has none
	LastFetchedEpoch   int32 // -1 if the request has none
	LeaderEpoch        int32 // the current leader epoch that clients see
	Start              int64 // the log start offset that clients see
	VirtualEnd         int64 // the end of the last visible batch
	Position           int64 // the first source offset that is not yet mirrored; at least VirtualEnd
	// EverShown is an upper limit for the offsets that clients have been shown since the last truncation. It is the highest value that the
	// log end or Position has had in that time.
	EverShown int64
}

// FetchAnswer is the result of validating one partition of a Fetch request, as a broker does before it reads. It says whether the proxy
// reads records, or else which error or empty response the client gets.
type FetchAnswer uint8

// These are the results of CheckFetch. The zero value is not a result.
const (
	FetchRead FetchAnswer = iota + 1
	// FetchEmpty means that there is nothing to read yet. The offset lies after the last visible batch, but not beyond the next offset that
	// the mirror will copy (H11).
	FetchEmpty
	FetchFenced       // FENCED_LEADER_EPOCH
	FetchUnknownEpoch // UNKNOWN_LEADER_EPOCH
	FetchOutOfRange   // OFFSET_OUT_OF_RANGE
	FetchDiverging    // the response has a DivergingEpoch and no records
	// OFFSET_NOT_AVAILABLE: the offset is beyond the known log end, but clients were shown it before and it has not been truncated (H12)
	FetchNotAvailable
)

var fetchResultNames = [...]string{"none", "read", "empty", "fenced", "unknown-epoch", "out-of-range", "diverging", "not-available"}

// String returns the result's name for logs and metric labels.
func (a FetchAnswer) String() string {
	if int(a) < len(fetchResultNames) {
		return fetchResultNames[a]
	}
	return "unknown"
}

// Destructive reports whether the result makes a client discard its position or records. Before the proxy sends such a response, it must
// re-read the ledger and the end of the log, because its cached state may be outdated (H12).
func (a FetchAnswer) Destructive() bool { return a == FetchOutOfRange || a == FetchDiverging }

// CheckFetch validates a Fetch against the log that clients see, with a broker's checks in a broker's order. For FetchDiverging, the Entry
// has the diverging epoch and its end offset. For any other result, it is (-1, -1).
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
	// behind says that the requested offset lies beyond what this instance knows to be mirrored, although clients may have been shown it
	// before. Then the client is not at fault. This instance's information may be outdated, or a new leader's high watermark may not have
	// caught up yet.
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

// TruncateTo returns the offset t to which a follower truncates its log, as Kafka's AbstractFetcherThread.getOffsetTruncationState does.
// The follower has queried the source for the end of its last epoch, and (epoch, end) is the response. localEnd is the follower's position.
// If again is set, the follower must repeat the query with the newest epoch that remains.
//
// If end is -1, the source doesn't have the epoch. Then t is -1, and the caller must find out why before it truncates.
func (c Chain) TruncateTo(epoch int32, end, localEnd int64) (t int64, again bool) {
	if end < 0 {
		return -1, false
	}
	if epoch < 0 || len(c) == 0 {
		return min(end, localEnd), false
	}
	if c[0].Epoch > epoch {
		// All local epochs are higher than the epoch in the response, so the source has none of them. Truncate to end if that removes
		// something. Otherwise truncate to the start of the first local epoch, or the follower would get the same response for ever. (A
		// Kafka follower goes to that start straight away.)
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

// RangeAction is what the mirror must do after the source has responded to a Fetch with OFFSET_OUT_OF_RANGE: continue, truncate the copy,
// or restart at the source's log start.
type RangeAction uint8

// These are the results of OutOfRange. The zero value is not a result.
const (
	RangeGoOn RangeAction = iota + 1 // continue at the current position
	RangeCut                         // truncate to the end of the source's log, which is shorter than the copy
	// RangeRestart means that the source's retention has removed records before the mirror copied them. The mirror restarts the copy at the
	// source's log start ([Log.Restart]), and reports the offsets that it has missed.
	RangeRestart
)

// OutOfRange decides what the mirror does after its Fetch at the offset position has failed with OFFSET_OUT_OF_RANGE. It also returns the
// offset at which to continue. sourceStart and sourceEnd are the bounds of the source's log, and must be freshly read.
func OutOfRange(position, sourceStart, sourceEnd int64) (a RangeAction, at int64) {
	switch {
	case sourceEnd < position:
		return RangeCut, sourceEnd
	case sourceStart > position:
		return RangeRestart, sourceStart
	}
	return RangeGoOn, position
}

// HighWatermark returns the high watermark that a client gets in a Fetch response. The broker's own high watermark, hw, must be translated,
// because clients see other offsets than the broker's. last is the response's last batch, or the zero value if the response is empty.
// knownEnd is an offset as clients see it: the end of the latest batch that is known to be committed.
func (l *Log) HighWatermark(last Placed, hw, knownEnd int64) int64 {
	end := max(last.VEnd, knownEnd)
	if last.PEnd <= last.P {
		return end // The response is empty, so there is no batch to count from.
	}
	if open := len(l.Spans) - 1; open >= 0 && last.Span == open && l.Spans[open].Kind == Native {
		// The last batch lies in the range that clients have written since the failover. In that range, clients' offsets rise one for one
		// with the broker's, so the distance to hw can be added. Other ranges may have hidden batches below hw. Consumers would never reach
		// a high watermark that counted these batches (H14).
		end = max(end, last.VEnd+hw-last.PEnd)
	}
	return end
}
