package epoch

import (
	"errors"
	"fmt"
)

// Lead returns the broker's offset minus the offset that clients see, measured at the start of the log's newest range ([Span]). In a
// failed-over partition, the same difference applies to every later offset. While the partition is being mirrored, the difference can
// change from batch to batch.
func (l *Log) Lead() int64 {
	s := l.Open()
	return s.PStart - s.VStart
}

// Level returns a log in which clients see the broker's own offsets from pEnd on, as a detach requires. The offsets that clients see skip
// forward to pEnd, which leaves a hole. They can't go back, so they must not be ahead of the broker's offsets ([Log.Lead]). The partition
// must be failed over.
//
// pEnd is the leader's log end, read while no client can write. The parameter broker holds the leader's epoch history for the records that
// clients have written since the failover.
//
// The leader epoch that clients see stays the same, because no record changes. Transactions may be open across pEnd.
func (l *Log) Level(pEnd int64, broker Chain) (*Log, error) {
	s := l.Open()
	switch {
	case s == nil || s.Kind != Native:
		return nil, errors.New("epoch: only a log that clients write to can be levelled")
	case l.Lead() < 0:
		return nil, fmt.Errorf("epoch: the physical log is %d offsets behind, and the virtual one can't go back", -l.Lead())
	case pEnd < s.PStart:
		return nil, fmt.Errorf("epoch: the log ends at %d, below its open span at %d", pEnd, s.PStart)
	case l.Lead() == 0:
		return l, nil
	case pEnd == s.PStart:
		return l.levelEmpty()
	}

	next := *s
	next.VStart = pEnd
	next.PStart = pEnd
	next.PEpoch = max(s.PEpoch, broker.At(pEnd-1))
	// Unmarked keeps earlier releases of Lockstep from misreading the new range of the log. They expect a hidden batch before each range
	// that clients write, and this range has none. They would also make a consumer skip records if its position is in the hole.
	next.Unmarked = true

	n := l.Join(broker.Truncate(pEnd)).clone(len(l.Spans))
	n.Open().PEnd = pEnd
	n.Spans = append(n.Spans, next)
	return n, n.Validate()
}

// levelEmpty makes clients see the broker's own offsets, like [Log.Level], in a log to which no client has written since the failover. It
// raises the offset at which clients' writes will begin.
//
// That offset also limits the previous range of the log ([Span]): batches at or above it are hidden. Raising it could make truncated
// batches visible again. So the previous range must store in its PEnd where its visible batches end.
func (l *Log) levelEmpty() (*Log, error) {
	n := l.clone(len(l.Spans))
	s := n.Open()
	if i := len(n.Spans) - 2; i >= 0 {
		switch before := &n.Spans[i]; {
		case before.Kind == Native:
			end := min(n.packedEnd(i), s.PStart)
			if before.PEnd < 0 || end < before.PEnd {
				before.PEnd = end
			}
		case before.PEnd < 0:
			return nil, errors.New("it is not known where the mirrored records end: write one record to the partition first")
		}
	}
	s.VStart = s.PStart
	s.Unmarked = true
	return n, n.Validate()
}

// Continued returns the range of the log ([Span]) that clients wrote between the failover and a detach. A detach ends that range and opens
// a new one, in which clients see the broker's own offsets ([Log.Level]). A client's transaction may begin in the returned range and end in
// the new one. Continued returns nil if the log's newest range was not opened in this way.
func (l *Log) Continued() *Span {
	i := len(l.Spans) - 2
	if i < 0 || l.Open().Kind != Native || l.Lead() != 0 {
		return nil
	}
	if s := &l.Spans[i]; s.Kind == Native && s.PEnd == l.Open().PStart && s.Bump == l.Open().Bump {
		return s
	}
	return nil
}

// Skipped returns the first offset that a detach has skipped. A detach makes the offsets that clients see skip forward to the broker's own
// offsets, which leaves a hole ([Log.Level]). If there is no such hole, Skipped returns the first offset of the log's newest range
// ([Span]).
func (l *Log) Skipped() int64 {
	open := l.Open()
	if s := l.Continued(); s != nil {
		return s.VStart + s.PEnd - s.PStart
	}

	n := len(l.Chain)
	if n == 0 {
		return open.VStart // The leader epoch history is empty, so it doesn't show where the span began.
	}
	if open.Kind != Native || l.Lead() != 0 {
		// After a detach, clients would see the broker's own offsets. They don't, so no detach has skipped offsets.
		return open.VStart
	}
	// Check whether the newest leader epoch in the history began with the last failover or later. Such an epoch is at least
	// open.PEpoch+open.Bump, which is the broker's epoch at the failover plus the number that the proxy adds. All earlier epochs are lower.
	if l.Chain[n-1].Epoch >= open.PEpoch+open.Bump && open.Bump > 0 {
		// If no client wrote between the failover and the detach, the detach has only raised open.VStart. The history still has the old
		// value as the start of the newest epoch, and the hole begins at that offset.
		return min(l.Chain[n-1].Start, open.VStart)
	}
	return open.VStart
}

// NativeAt translates the broker's offset p to the offset that clients see. It is meant for records that clients have written since the
// failover, including those written before a detach changed the offsets ([Log.Continued]). If p lies below these records, NativeAt returns
// the offset at which they begin.
func (l *Log) NativeAt(p int64) int64 {
	if s := l.Continued(); s != nil && p < s.PEnd {
		return s.VStart + max(p-s.PStart, 0)
	}
	return l.NativeEnd(p)
}
