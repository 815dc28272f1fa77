package epoch

import (
	"errors"
	"fmt"
)

// Lead returns by how many offsets the physical log is ahead of the virtual one where the open span begins. In a native
// span that holds for every offset.
//
// Physical offsets are the broker's, and virtual offsets are those that clients see. A span is a stretch of the log with one
// mapping between the two, and the open span is the newest. A native span holds what clients have written here since a
// failover.
func (l *Log) Lead() int64 {
	s := l.Open()
	return s.PStart - s.VStart
}

// Level returns l with equal virtual and physical offsets from pEnd on. The open span must be native and must not be
// behind. The virtual log skips forward, which leaves a hole. pEnd is the leader's log end, read while no client can
// write, and broker is its epoch chain for the open span.
//
// The epoch shown stays, because no record changes. Transactions may be open across pEnd.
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
	next.Unmarked = true // earlier releases would also send a reader in the hole past records

	n := l.Join(broker.Truncate(pEnd)).clone(len(l.Spans))
	n.Open().PEnd = pEnd
	n.Spans = append(n.Spans, next)
	return n, n.Validate()
}

// levelEmpty moves the start of an open span that has no batch. The span before it then has room for more virtual
// offsets, so only its physical end keeps its cut batches dead.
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

// Continued returns the native span that Level has closed, or nil if the open span continues none. Clients' transactions
// may reach from that span into the open one.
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

// Skipped returns where the hole begins that Level has left before the open span. Without one, it returns that span's start.
// l.Chain lists the leader epochs that clients see, each with its first virtual offset.
func (l *Log) Skipped() int64 {
	open := l.Open()
	if s := l.Continued(); s != nil {
		return s.VStart + s.PEnd - s.PStart
	}

	n := len(l.Chain)
	if n == 0 {
		return open.VStart // No epoch tells where the span began.
	}
	if open.Kind != Native || l.Lead() != 0 {
		return open.VStart // The log is not level, so Level has left no hole.
	}
	// Clients see the broker's leader epochs in this span raised by Bump, above all earlier ones. None is below PEpoch+Bump.
	if l.Chain[n-1].Epoch >= open.PEpoch+open.Bump && open.Bump > 0 {
		// So the newest epoch is one of this span. If Level has moved the span while it was empty, that epoch still begins at
		// the span's former start, which is where the hole begins.
		return min(l.Chain[n-1].Start, open.VStart)
	}
	return open.VStart
}

// NativeAt returns the virtual offset of physical offset p in the open native span, or in the span that it continues.
// A lower p counts as their start.
func (l *Log) NativeAt(p int64) int64 {
	if s := l.Continued(); s != nil && p < s.PEnd {
		return s.VStart + max(p-s.PStart, 0)
	}
	return l.NativeEnd(p)
}
