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
	EverShown          int64 // the highest log end or Position that clients were shown since the last truncation
}

// FetchAnswer is the result of validating one partition of a Fetch request, as a broker does before it reads. It says whether the proxy
// reads records, or else which error or empty response the client gets.
type FetchAnswer uint8

// These are the results of CheckFetch. The zero value is not a result.
const (
	FetchRead         FetchAnswer = iota + 1
	FetchEmpty                    // the offset is in (VirtualEnd, Position], so there is nothing to read yet (H11)
	FetchFenced                   // FENCED_LEADER_EPOCH
	FetchUnknownEpoch             // UNKNOWN_LEADER_EPOCH
	FetchOutOfRange               // OFFSET_OUT_OF_RANGE
	FetchDiverging                // the response has a DivergingEpoch and no records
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
	// Clients may already have been shown an offset above the mirror's position. In that case, either this instance or a new leader's high
	// watermark is lagging.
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
		// The source has none of the local epochs. If truncating to end would remove nothing, the source would send the same response for
		// ever. In that case, truncate to the start of the first local epoch. Kafka's own look-up returns that offset at once.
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
	// retention has removed the records at the position, so call Log.Restart with the source's start and report the gap
	RangeRestart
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

// HighWatermark returns the high watermark that a client gets in a Fetch response. last is the response's last batch, or the zero value if
// the response is empty. hw is the broker's own high watermark. knownEnd is the highest log end, in clients' offsets, that is known to lie
// below hw.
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
