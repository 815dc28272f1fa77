package epoch

import (
	"errors"
	"fmt"
)

// Lead returns the broker's offset minus the offset that clients see, at the start of the log's newest range ([Span]). If clients write to
// that range after a failover, the difference is the same for all its offsets.
func (l *Log) Lead() int64 {
	s := l.Open()
	return s.PStart - s.VStart
}

// Level returns a log in which clients see the broker's own offsets from pEnd on, as a detach requires. The offsets that clients see skip
// forward, which leaves a hole. The partition must be failed over, and Lead must not be negative. pEnd is the leader's log end, read while
// no client can write. broker is the leader's epoch history for the log's newest range ([Span]).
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
	// Earlier releases of Lockstep expect a hidden batch before this span. They would also make a consumer skip records if its position is
	// in the hole.
	next.Unmarked = true

	n := l.Join(broker.Truncate(pEnd)).clone(len(l.Spans))
	n.Open().PEnd = pEnd
	n.Spans = append(n.Spans, next)
	return n, n.Validate()
}

// levelEmpty does the work of Level if the log's newest range (span) has no batch. It raises the offset at which that span begins for
// clients. The old start then no longer hides the previous span's truncated batches. So the previous span's PEnd must mark where its
// visible batches end.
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

// Continued returns the range of the log that clients wrote to until a detach changed the offsets ([Log.Level]). It returns nil unless the
// newest range directly follows such a range. A client's transaction may begin in the returned range and end in the newest range.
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

// Skipped returns the first offset of the hole that a detach ([Log.Level]) has left before the log's newest range. If there is no such
// hole, Skipped returns the start of that range.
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
		return open.VStart // Clients don't see the broker's own offsets, so Level has not run and has left no hole.
	}
	// In this span, clients see the broker's leader epochs plus Bump. These epochs are at least PEpoch+Bump, and all earlier epochs are
	// lower.
	if l.Chain[n-1].Epoch >= open.PEpoch+open.Bump && open.Bump > 0 {
		// So the newest epoch belongs to this span. If Level has moved the span while it was empty, the epoch still begins at the span's
		// former start, and the hole begins at that offset too.
		return min(l.Chain[n-1].Start, open.VStart)
	}
	return open.VStart
}

// NativeAt translates the broker's offset p to the offset that clients see. p should lie among the records that clients have written since
// the failover, before or after a detach (see [Log.Continued]). For a lower p, NativeAt returns the offset at which these records begin.
func (l *Log) NativeAt(p int64) int64 {
	if s := l.Continued(); s != nil && p < s.PEnd {
		return s.VStart + max(p-s.PStart, 0)
	}
	return l.NativeEnd(p)
}
