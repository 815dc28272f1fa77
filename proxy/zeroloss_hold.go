package proxy

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/held"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/overdue"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A front with a gate tells a client of an offset only when the other cluster has it too. The requests go on streaming, and
// only their answers wait. Later answers queue behind a held one, and a connection that closes discards them all.

// Protect gives the clients of one side a gate. It must be called before the first Open.
func (f *Front) Protect(side epoch.Side, g zeroloss.Gate) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.gates[side] = g
	if f.sideOf(side).handlers != nil {
		f.sideOf(side).handlers.Protect(g)
	}
	if d, ok := g.(zeroloss.Decider); ok {
		f.sideOf(side.Other()).handlers.UseDecider(d)
	}
}

// Recheck offers the held answers to their gates again. It does not block.
func (f *Front) Recheck() {
	for _, l := range f.p.engine.loops {
		if f.p.running.Load() && l.rechecks.CompareAndSwap(false, true) {
			l.Post(func() {
				l.rechecks.Store(false)
				for s := range l.holding {
					s.releaseHeld()
				}
			})
		}
	}
}

// heldAnswers is a session's queue.
type heldAnswers struct {
	list  []*heldAnswer
	bytes int
	timer func() // cancels the one that runs, or is nil
	rings time.Time
}

type heldAnswer struct {
	held.Answer
	request    requestHead
	came       time.Time
	first, due time.Time // both are zero until it is the first
	graced     bool      // due has been put off
	head, body []byte    // head begins with the size
	behind     []byte    // the answers that follow, and need no gate
}

// position is what the session's gate has read, or 0.
func (s *session) position() int64 {
	if s.route == nil || s.route.gate == nil {
		return 0
	}
	return s.route.gate.Position()
}

// gated reports whether the response to a request must be shown to the route's gate, which decides for zero_loss whether the other
// cluster has its records yet. That is asked when the response begins, so that a gate which has just become active misses none.
func (s *session) gated(key int16) bool {
	if s.route == nil || s.route.gate == nil {
		// The session has no cluster yet, or zero_loss doesn't protect the clients of its cluster.
		return false
	}
	// Only responses that acknowledge or show offsets can be held, and only while zero_loss is turned on.
	return held.Concerns(key) && s.route.gate.Active()
}

// answer sends a whole answer, whose first piece is its size and its header. It keeps none of the pieces.
func (s *session) answer(h requestHead, q held.Request, pieces [][]byte) {
	if !s.gated(h.key) {
		s.toClient(pieces)
		return
	}

	a := held.Answer{Gate: s.route.gate, Key: h.key, Version: h.version, Request: q}
	body := pieces[len(pieces)-1]
	own := len(pieces) != 2
	if own {
		body = bytes.Join(pieces[1:], nil)
	}
	if err := a.Read(body); err != nil {
		s.close(ReasonProtocolError, fmt.Errorf("answer to key %d version %d can't be read: %w", h.key, h.version, err))
		return
	}

	// A response passes if the other cluster has all its records. But one to an idempotent Produce (it has q.Headers) joins the queue
	// if an earlier response is held. Its producer may time out on it and reuse the sequence numbers, so noteOverdue must find its
	// batches there. Otherwise new records would be acknowledged that the broker drops as duplicates (Z16).
	if a.Passes() && (len(q.Headers) == 0 || len(s.held.list) == 0) {
		pieces = s.safe(&a, pieces[0], body)
		if pieces != nil {
			s.toClient(pieces)
		}
		return
	}

	if !own {
		body = slices.Clone(body)
	}
	s.held.list = append(s.held.list, &heldAnswer{Answer: a, request: h, came: time.Now(), head: slices.Clone(pieces[0]), body: body})
	s.keepHeld(len(pieces[0]) + len(body))
	s.l.holding[s] = struct{}{}
	s.watchHeld()
}

// safe returns an answer as the client may get it now. It returns nil if it has closed the session.
func (s *session) safe(a *held.Answer, head, body []byte) [][]byte {
	pieces, err := a.Safe(body)
	if err != nil {
		s.close(ReasonInternal, err)
		return nil
	}
	if pieces == nil {
		return append(make([][]byte, 0, 3), head, body)
	}
	return withSize(head, pieces)
}

// toClient writes answers, or parts of them, in their order.
func (s *session) toClient(pieces [][]byte) {
	if len(s.held.list) == 0 {
		if s.ahead {
			pieces[0] = s.unsent(pieces[0])
		}
		s.client.Writev(pieces)
		return
	}
	for _, b := range pieces {
		s.deliver(b)
	}
}

// queueBehind keeps bytes until the held answers are out.
func (s *session) queueBehind(b []byte) {
	last := s.held.list[len(s.held.list)-1]
	last.behind = append(last.behind, b...)
	s.keepHeld(len(b))
}

func (s *session) keepHeld(n int) {
	s.held.bytes += n
	s.l.Hold(n)
}

// holdsMuch reports whether the broker must wait, as it does for a slow client.
func (s *session) holdsMuch() bool {
	return s.held.bytes > 0 && s.held.bytes > s.p.budget.mark(s.p.limits().ClientOutboundMax)
}

// muteAfter is how long a connection's later requests go on streaming behind a held answer. A broker takes none meanwhile, and
// each write that is appended during a hold may time out and be sent again. But at a distance, one at a time would be slow.
const muteAfter = 500 * time.Millisecond

// muted reports whether the client's next request must wait for a held answer.
func (s *session) muted() bool {
	return len(s.held.list) > 0 && time.Since(s.held.list[0].came) > muteAfter
}

// due returns when the first answer has waited long enough. As at a broker, its time begins when the one before it is out.
func (q *heldAnswers) due() time.Time {
	a := q.list[0]
	if a.due.IsZero() {
		a.first = time.Now()
	}
	// The patience of a ListOffsets shrinks when the log's ends become known, so it is computed anew each time.
	if a.due.IsZero() || a.Key == protocol.KeyListOffsets {
		a.due = a.first.Add(a.Patience())
	}
	return a.due
}

// waits reports whether the first answer has time left. A write gets more once, if its copy is about to go on.
func (q *heldAnswers) waits() bool {
	a := q.list[0]
	due := q.due()
	if now := time.Now(); !due.After(now) && a.Key == protocol.KeyProduce && !a.graced {
		a.due = now.Add(a.Gate.Grace())
		a.graced = true
	}
	return a.due.After(time.Now())
}

// noteOverdue tells the gate of all writes in the queue.
func (q *heldAnswers) noteOverdue() {
	for _, a := range q.list {
		a.Overdue(a.body)
	}
}

// watchHeld makes sure that a timer rings when the first answer is overdue, and when it has waited long enough.
func (s *session) watchHeld() {
	q := &s.held
	due := q.due()
	if late := q.list[0].came.Add(overdue.After); !late.After(time.Now()) {
		// A producer may now take its appended batch for failed, and reuse the sequence numbers. The broker would drop those
		// records as duplicates, so the gate must know the batch in order not to acknowledge them (Z16).
		q.noteOverdue()
	} else if late.Before(due) {
		due = late
	}

	if q.timer != nil && !q.rings.After(due) {
		// The timer that runs will ring in time.
		return
	}
	if q.timer != nil {
		q.timer()
	}
	q.timer = s.l.AfterFunc(time.Until(due), func() {
		q.timer = nil
		s.releaseHeld()
	})
	q.rings = due
}

// releaseHeld sends the answers that may pass, and those that have waited long enough without what is not safe.
func (s *session) releaseHeld() {
	s.enter()
	defer s.leave()
	for q := &s.held; len(q.list) > 0; {
		a := q.list[0]
		if !a.Passes() && q.waits() {
			// The other cluster still lacks records that the first response tells of. Later responses must not overtake it.
			s.watchHeld()
			return
		}

		// If the response has run out of time, safe takes out whatever the other cluster still lacks.
		pieces := s.safe(&a.Answer, a.head, a.body)
		if pieces == nil {
			return
		}
		q.list[0] = nil // The array would otherwise keep the response in memory.
		q.list = q.list[1:]
		s.keepHeld(-len(a.head) - len(a.body) - len(a.behind))
		s.active = time.Now()
		s.client.Writev(append(pieces, a.behind))
	}
	delete(s.l.holding, s)
}

// dropHeld discards the answers of a session that has closed.
func (s *session) dropHeld() {
	s.held.noteOverdue()
	if s.held.timer != nil {
		s.held.timer()
	}
	s.l.Hold(-s.held.bytes)
	s.held = heldAnswers{}
	delete(s.l.holding, s)
}
