package proxy

import (
	"context"
	"encoding/binary"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
)

// txnPause is the period at the start of a switch in which a front lets no new transaction begin, so that the open transactions can end.
// Requests that would begin a transaction wait.
type txnPause struct {
	checker *switched.TxnPause
	ctx     context.Context // is cancelled when the pause ends
	end     context.CancelFunc
}

// txnPauseState tracks which requests of one connection may pass while a switch makes new transactions wait. It identifies the requests by
// their number on the connection, counted from 1.
type txnPauseState struct {
	pause   *txnPause
	before  int64 // the last request that passed before the pause
	queried int64 // the last request for which the transaction coordinator was queried
	cleared int64 // the last request that is known to belong to an open transaction
}

// HoldTransactions keeps new transactions from beginning, until the next Open. A request that would begin a transaction waits, while open
// transactions continue to their end (W18).
//
// A request that begins a transaction may have gone to a broker just before the call. HoldTransactions returns when all those requests have
// their responses, or when ctx ends. If the front is already making all requests wait, HoldTransactions does nothing.
func (f *Front) HoldTransactions(ctx context.Context) {
	f.mu.Lock()
	g := f.routing.Load()
	if g.level == levelOpen && g.txnPause == nil {
		h := &txnPause{checker: &switched.TxnPause{Coordinators: f.coordinators(g.route.side)}}
		h.ctx, h.end = context.WithCancel(f.p.ctx)
		g = &routing{route: g.route, level: levelOpen, txnPause: h}
		f.setRouting(g)
	}
	f.mu.Unlock()

	for g.txnPause != nil && ctx.Err() == nil {
		busy, err := f.p.onLoops(func(l *loop) (n int) {
			f.sessionsOn(l, func(s *session) {
				if s.mayBeBeginningTxn(g.txnPause) {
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

func (s *session) pauseState(h *txnPause) *txnPauseState {
	if s.frontState.txnPause.pause != h {
		s.frontState.txnPause = txnPauseState{pause: h, before: s.requests}
	}
	return &s.frontState.txnPause
}

// mayBeBeginningTxn reports whether one of the client's requests may still begin a transaction, although a switch has paused new
// transactions. That is possible if the front accepted the request before the pause h began, and the request has no response yet.
func (s *session) mayBeBeginningTxn(h *txnPause) bool {
	var open int64
	may := false
	for r := range s.openRequests {
		open++
		may = may || switched.MayBeginTxn(r.key, r.version)
	}
	if s.req.size > 0 {
		open++
		may = may || switched.MayBeginTxn(s.req.head.key, s.req.head.version)
	}
	return s.requests-open < s.pauseState(h).before && may
}

// wouldBeginTxn reports whether the frame at the start of b must wait, because it may begin a transaction.
func (s *session) wouldBeginTxn(h *txnPause, b []byte) bool {
	q := s.pauseState(h)
	number := s.requests + 1
	kind, size, ok := peekKind(b)
	switch {
	case !ok:
		// Too little of the frame has arrived to determine its kind.
		return true
	case kind != switched.Writing:
		return false
	case q.cleared == number:
		// The coordinator has been queried for this very request, and allowTxnRequest has allowed it.
		return false
	}

	frame := b[protocol.FrameSizeLen:min(size, len(b))]
	if !switched.MayBeginTxn(int16(binary.BigEndian.Uint16(frame)), int16(binary.BigEndian.Uint16(frame[2:]))) {
		return false
	}
	id, ok := switched.PeekTxnID(frame)
	if !ok {
		// The transactional id may be in the bytes that are still to come. A whole request that can't be parsed may pass, because the
		// broker refuses it.
		return len(b) < size
	}
	if id == "" {
		// The producer is not transactional.
		return false
	}

	// Only the coordinator knows whether the producer's transaction is open. The proxy queries it once for each request.
	if q.queried != number {
		q.queried = number
		l := s.l
		h.checker.Go(func(context.Context) {
			if h.checker.Await(h.ctx, id) {
				l.Post(func() { s.allowTxnRequest(h, number) })
			}
		})
	}
	return true
}

// allowTxnRequest lets a request go to the broker although a switch has paused new transactions (h). It is called when the coordinator has
// confirmed that the request belongs to an open transaction. number is the request's position among the connection's requests.
func (s *session) allowTxnRequest(h *txnPause, number int64) {
	if !s.closed && s.frontState.txnPause.pause == h {
		// The field cleared must not decrease. While the coordinator was being queried, the front may have responded to this request
		// itself, to let a heartbeat through (unblockHeartbeat). A later request may have been allowed since then.
		s.frontState.txnPause.cleared = max(s.frontState.txnPause.cleared, number)
		s.frontChanged()
	}
}
