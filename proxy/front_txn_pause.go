package proxy

import (
	"context"
	"encoding/binary"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
)

// hold is one period in which a front lets no transaction begin.
type hold struct {
	of  *switched.Hold
	ctx context.Context // ends with the period
	end context.CancelFunc
}

// inquiry is the state of a session during a hold. Its numbers count the session's requests from 1.
type inquiry struct {
	during  *hold
	before  int64 // the last request that passed before the hold
	asked   int64 // the last one about which the coordinator is asked
	cleared int64 // the last one that belongs to an open transaction
}

// HoldTransactions makes the requests that would begin a transaction wait until the next Open, while open transactions
// go on to their end (W18). It returns when the brokers have answered those that passed before, or when ctx ends. It
// does nothing unless the front is open.
func (f *Front) HoldTransactions(ctx context.Context) {
	f.mu.Lock()
	g := f.routing.Load()
	if g.level == levelOpen && g.hold == nil {
		h := &hold{of: &switched.Hold{Coordinators: f.coordinators(g.route.side)}}
		h.ctx, h.end = context.WithCancel(f.p.ctx)
		g = &routing{route: g.route, level: levelOpen, hold: h}
		f.set(g)
	}
	f.mu.Unlock()

	for g.hold != nil && ctx.Err() == nil {
		busy, err := f.p.onLoops(func(l *loop) (n int) {
			f.sessionsOn(l, func(s *session) {
				if s.beginning(g.hold) {
					n++
				}
			})
			return n
		})
		if err != nil || busy == 0 {
			return
		}
		backoff.Sleep(ctx, fencePoll)
	}
}

func (s *session) inquiryOf(h *hold) *inquiry {
	if s.visit.inquiry.during != h {
		s.visit.inquiry = inquiry{during: h, before: s.requests}
	}
	return &s.visit.inquiry
}

// beginning reports whether a request that passed before the hold may still begin a transaction.
func (s *session) beginning(h *hold) bool {
	var open int64
	may := false
	for r := range s.openRequests {
		open++
		may = may || switched.MayBegin(r.key, r.version)
	}
	if s.req.size > 0 {
		open++
		may = may || switched.MayBegin(s.req.head.key, s.req.head.version)
	}
	return s.requests-open < s.inquiryOf(h).before && may
}

// wouldBegin reports whether the frame at the start of b must wait, because it may begin a transaction.
func (s *session) wouldBegin(h *hold, b []byte) bool {
	q := s.inquiryOf(h)
	number := s.requests + 1
	kind, size, ok := peekKind(b)
	switch {
	case !ok:
		// Too little of the frame has come to tell its kind.
		return true
	case kind != switched.Writing:
		return false
	case q.cleared == number:
		// The coordinator has been asked about this very request, and it may pass (see clear).
		return false
	}

	frame := b[protocol.FrameSizeLen:min(size, len(b))]
	if !switched.MayBegin(int16(binary.BigEndian.Uint16(frame)), int16(binary.BigEndian.Uint16(frame[2:]))) {
		return false
	}
	id, ok := switched.PeekID(frame)
	if !ok {
		// The transactional id may be in the bytes that are still to come. The broker refuses a whole request that can't be read.
		return len(b) < size
	}
	if id == "" {
		// The producer has no transactions.
		return false
	}

	// Only the coordinator knows whether the producer's transaction is open. It is asked once for each request.
	if q.asked != number {
		q.asked = number
		l := s.l
		h.of.Go(func(context.Context) {
			if h.of.Await(h.ctx, id) {
				l.Post(func() { s.clear(h, number) })
			}
		})
	}
	return true
}

// clear lets a request of an open transaction pass.
func (s *session) clear(h *hold, number int64) {
	if !s.closed && s.visit.inquiry.during == h {
		s.visit.inquiry.cleared = max(s.visit.inquiry.cleared, number) // makeWay may have answered that one
		s.gateChanged()
	}
}
