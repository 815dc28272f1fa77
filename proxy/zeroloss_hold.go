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

// With zero_loss, a front shows a client an offset only when the other cluster has that offset too. Requests still go to the broker at
// once, and only their responses are held. Later responses queue behind a held response. If the connection closes, the held and the queued
// responses are discarded.

// Protect turns on zero loss for the clients of the source or of the destination. g decides when their held responses are released. Protect
// must be called before the first Open.
func (f *Front) Protect(side epoch.Side, g zeroloss.ReleasePolicy) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.policies[side] = g
	if f.ledgerOf(side).handlers != nil {
		f.ledgerOf(side).handlers.SetReleasePolicy(g)
	}
	if d, ok := g.(zeroloss.TxnRecorder); ok {
		f.ledgerOf(side.Other()).handlers.UseTxnRecorder(d)
	}
}

// Recheck makes all sessions check again whether their held responses can be released. It does not block.
func (f *Front) Recheck() {
	for _, l := range f.p.pool.loops {
		if f.p.running.Load() && l.recheckPosted.CompareAndSwap(false, true) {
			l.Post(func() {
				l.recheckPosted.Store(false)
				for s := range l.holding {
					s.releaseHeld()
				}
			})
		}
	}
}

// heldResponses is the queue of one connection's responses that are held for zero loss, until the other cluster has their records too.
type heldResponses struct {
	list        []*heldResponse
	bytes       int
	cancelTimer func() // cancels the running timer, or is nil
	timerAt     time.Time
}

// heldResponse is one broker response that a front holds for zero loss until the other cluster has its records, together with its deadline
// and the later responses that wait behind it.
type heldResponse struct {
	held.Response
	request      requestHead
	arrivedAt    time.Time
	firstAt, due time.Time // when the response became the first in the queue, and its deadline; both are zero until then
	extended     bool      // due has been postponed once
	head, body   []byte    // head begins with the frame's size field
	behind       []byte    // the following responses, which wait only to keep the order
}

// journalPosition returns how far the front has read the zero-loss journal, a topic on the other cluster. It returns 0 if zero loss doesn't
// protect the session.
func (s *session) journalPosition() int64 {
	if s.route == nil || s.route.policy == nil {
		return 0
	}
	return s.route.policy.Position()
}

// mayHold reports whether the response to a request may have to be held for zero loss. The front must then check whether the other cluster
// has the response's records. mayHold is called when the response begins rather than at the request, so that no response is missed if zero
// loss was turned on meanwhile.
func (s *session) mayHold(key int16) bool {
	if s.route == nil || s.route.policy == nil {
		// The session has no cluster yet, or zero_loss doesn't protect the clients of its cluster.
		return false
	}
	// Only responses that acknowledge or show offsets can be held, and only while zero_loss is turned on.
	return held.MayHold(key) && s.route.policy.Active()
}

// respond sends a whole response to the client, or holds it for zero loss. pieces[0] has the response's size and header. respond keeps no
// reference to the pieces.
func (s *session) respond(h requestHead, q held.Request, pieces [][]byte) {
	if !s.mayHold(h.key) {
		s.writeToClient(pieces)
		return
	}

	a := held.Response{Policy: s.route.policy, Key: h.key, Version: h.version, Request: q}
	body := pieces[len(pieces)-1]
	own := len(pieces) != 2
	if own {
		body = bytes.Join(pieces[1:], nil)
	}
	if err := a.Read(body); err != nil {
		s.close(ReasonProtocolError, fmt.Errorf("answer to key %d version %d can't be read: %w", h.key, h.version, err))
		return
	}

	// A response is sent at once if the other cluster has all its records. But the response to an idempotent Produce (with q.Headers) is
	// added to s.held.list if an earlier response is held, because it has to wait too.
	//
	// During that wait, the producer may time out, and reuse the batch's sequence numbers for new records. The broker would drop the new
	// records as duplicates, and yet acknowledge them. The front suppresses such a false acknowledgement only for batches that
	// reportOverdue has found in s.held.list (Z16).
	if a.Passes() && (len(q.Headers) == 0 || len(s.held.list) == 0) {
		pieces = s.safeResponse(&a, pieces[0], body)
		if pieces != nil {
			s.writeToClient(pieces)
		}
		return
	}

	if !own {
		body = slices.Clone(body)
	}
	s.held.list = append(s.held.list, &heldResponse{
		Response:  a,
		request:   h,
		arrivedAt: time.Now(),
		head:      slices.Clone(pieces[0]),
		body:      body,
	})
	s.countHeld(len(pieces[0]) + len(body))
	s.l.holding[s] = struct{}{}
	s.scheduleRelease()
}

// safeResponse returns a response as the client may get it now, without the parts that the other cluster doesn't have yet. It returns nil
// if it has closed the session.
func (s *session) safeResponse(a *held.Response, head, body []byte) [][]byte {
	pieces, err := a.ReleasableBody(body)
	if err != nil {
		s.close(ReasonInternal, err)
		return nil
	}
	if pieces == nil {
		return append(make([][]byte, 0, 3), head, body)
	}
	return withSize(head, pieces)
}

// writeToClient writes responses or parts of them to the client, behind any responses that are held.
func (s *session) writeToClient(pieces [][]byte) {
	if len(s.held.list) == 0 {
		if s.sentFirstByte {
			pieces[0] = s.skipFirstByte(pieces[0])
		}
		s.client.Writev(pieces)
		return
	}
	for _, b := range pieces {
		s.deliver(b)
	}
}

// queueBehind keeps b until the held responses have been sent.
func (s *session) queueBehind(b []byte) {
	last := s.held.list[len(s.held.list)-1]
	last.behind = append(last.behind, b...)
	s.countHeld(len(b))
}

func (s *session) countHeld(n int) {
	s.held.bytes += n
	s.l.AddBuffered(n)
}

// holdsTooMuch reports whether so many bytes of responses are held that reading from the broker must pause, as it does for a slow client.
func (s *session) holdsTooMuch() bool {
	return s.held.bytes > 0 && s.held.bytes > s.p.budget.highWater(s.p.limits().ClientOutboundMax)
}

// muteAfter is how long a connection's later requests still go to the broker while a response is held. After that they wait, as they would
// at a broker that has not responded yet. Without the limit, the broker would append more and more writes whose producers time out and send
// them again, which can duplicate records. The limit is not zero, because one request at a time would be slow between distant clusters.
const muteAfter = 500 * time.Millisecond

// muted reports whether the client's next request must wait for a held response.
func (s *session) muted() bool {
	return len(s.held.list) > 0 && time.Since(s.held.list[0].arrivedAt) > muteAfter
}

// due returns the time until which the oldest held response may be held. As at a broker, its timeout begins only when the previous response
// has been sent.
func (q *heldResponses) due() time.Time {
	a := q.list[0]
	if a.due.IsZero() {
		a.firstAt = time.Now()
	}
	// The deadline of a ListOffsets is computed anew each time. Such a response is held longer while the front doesn't know how far the
	// copy has got. Once that is known, the client can be given a lower offset instead of an error.
	if a.due.IsZero() || a.Key == protocol.KeyListOffsets {
		a.due = a.firstAt.Add(a.MaxWait())
	}
	return a.due
}

// hasTimeLeft reports whether the connection's oldest held response may be held any longer. For a Produce, the deadline is extended once if
// the other cluster has just become reachable again, because copying is about to resume.
func (q *heldResponses) hasTimeLeft() bool {
	a := q.list[0]
	due := q.due()
	if now := time.Now(); !due.After(now) && a.Key == protocol.KeyProduce && !a.extended {
		a.due = now.Add(a.Policy.Grace())
		a.extended = true
	}
	return a.due.After(time.Now())
}

// reportOverdue marks the batches of all held Produce responses as overdue, which means that their producers may have timed out. Such a
// producer may reuse a batch's sequence numbers for new records. The mark keeps the front from acknowledging those records, which the
// broker drops as duplicates (Z16).
func (q *heldResponses) reportOverdue() {
	for _, a := range q.list {
		a.MarkOverdue(a.body)
	}
}

// scheduleRelease sets the timer for the oldest held response. The timer fires after overdue.After, when a producer may have timed out, so
// that the held batches are marked as overdue. It also fires at the response's deadline, so that the response is sent.
func (s *session) scheduleRelease() {
	q := &s.held
	due := q.due()
	if late := q.list[0].arrivedAt.Add(overdue.After); !late.After(time.Now()) {
		// A producer may now assume that its batch has failed, although the broker has appended it. It may then reuse the sequence numbers
		// for new records, which the broker would drop as duplicates. Marking the batch as overdue keeps the front from acknowledging those
		// new records (Z16).
		q.reportOverdue()
	} else if late.Before(due) {
		due = late
	}

	if q.cancelTimer != nil && !q.timerAt.After(due) {
		// The running timer will fire in time.
		return
	}
	if q.cancelTimer != nil {
		q.cancelTimer()
	}
	q.cancelTimer = s.l.AfterFunc(time.Until(due), func() {
		q.cancelTimer = nil
		s.releaseHeld()
	})
	q.timerAt = due
}

// releaseHeld sends the held responses whose records the other cluster now has. It also sends those that have reached their deadline,
// without the parts that the other cluster doesn't have.
func (s *session) releaseHeld() {
	s.enter()
	defer s.leave()
	for q := &s.held; len(q.list) > 0; {
		a := q.list[0]
		if !a.Passes() && q.hasTimeLeft() {
			// The other cluster still lacks records that the first response acknowledges or shows. Later responses must not overtake it.
			s.scheduleRelease()
			return
		}

		// If the response has run out of time, safeResponse removes the parts that the other cluster doesn't have yet.
		pieces := s.safeResponse(&a.Response, a.head, a.body)
		if pieces == nil {
			return
		}
		q.list[0] = nil // The array would otherwise keep the response in memory.
		q.list = q.list[1:]
		s.countHeld(-len(a.head) - len(a.body) - len(a.behind))
		s.lastActive = time.Now()
		s.client.Writev(append(pieces, a.behind))
	}
	delete(s.l.holding, s)
}

// dropHeld discards the held responses of a session that has closed.
func (s *session) dropHeld() {
	s.held.reportOverdue()
	if s.held.cancelTimer != nil {
		s.held.cancelTimer()
	}
	s.l.AddBuffered(-s.held.bytes)
	s.held = heldResponses{}
	delete(s.l.holding, s)
}
