package proxy

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/held"
)

// A front with a gate tells a client of an offset only when the other cluster has it too. The requests go on streaming, and
// only their answers wait. Later answers queue behind a held one, and a connection that closes discards them all.

// Protect gives the clients of one side a gate. It must be called before the first Open.
func (f *Front) Protect(side epoch.Side, g zeroloss.Gate) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.gates[side] = g; f.sideOf(side).handlers != nil {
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

// acksAll is the field acks of a Produce that waits for all replicas.
const acksAll = -1

// asking is what a gate needs to know of a request.
type asking struct {
	acksAll bool
	since   int64 // see zeroloss.Need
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
	due        time.Time
	head, body []byte // head begins with the size
	behind     []byte // the answers that follow, and need no gate
}

// position is what the session's gate has read, or 0.
func (s *session) position() int64 {
	if s.route == nil || s.route.gate == nil {
		return 0
	}
	return s.route.gate.Position()
}

// gated reports whether the answer to a request must be shown to a gate. That is decided when the answer begins, so that
// a gate which has just become active misses none.
func (s *session) gated(key int16, q asking) bool {
	return s.route != nil && s.route.gate != nil && held.Patience(key) > 0 && (key != protocol.KeyProduce || q.acksAll) && s.route.gate.Active()
}

// answer sends a whole answer, whose first piece is its size and its header. It keeps none of the pieces.
func (s *session) answer(h requestHead, q asking, pieces [][]byte) {
	if !s.gated(h.key, q) {
		s.toClient(pieces)
		return
	}
	a := held.Answer{Gate: s.route.gate, Key: h.key, Version: h.version, Since: q.since}
	body, own := pieces[len(pieces)-1], len(pieces) != 2
	if own {
		body = bytes.Join(pieces[1:], nil)
	}
	if err := a.Read(body); err != nil {
		s.close(ReasonProtocolError, fmt.Errorf("answer to key %d version %d can't be read: %w", h.key, h.version, err))
		return
	}
	if a.Passes() {
		s.toClient(pieces)
		return
	}
	if !own {
		body = slices.Clone(body)
	}
	s.held.list = append(s.held.list, &heldAnswer{Answer: a, request: h, due: time.Now().Add(held.Patience(h.key)), head: slices.Clone(pieces[0]), body: body})
	s.keepHeld(len(pieces[0]) + len(body))
	s.l.holding[s] = struct{}{}
	s.watchHeld()
}

// toClient writes answers, or parts of them, in their order.
func (s *session) toClient(pieces [][]byte) {
	if len(s.held.list) == 0 {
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

// watchHeld makes sure that a timer rings when the first answer is due.
func (s *session) watchHeld() {
	q := &s.held
	due := q.list[0].due
	if q.timer != nil && !q.rings.After(due) {
		return
	}
	if q.timer != nil {
		q.timer()
	}
	q.rings, q.timer = due, s.l.AfterFunc(time.Until(due), func() {
		q.timer = nil
		s.releaseHeld()
	})
}

// releaseHeld sends the answers that may pass, and those that have waited long enough without what is not safe.
func (s *session) releaseHeld() {
	s.enter()
	defer s.leave()
	for q := &s.held; len(q.list) > 0; {
		a := q.list[0]
		size := len(a.head) + len(a.body) + len(a.behind)
		if !a.Passes() {
			if time.Now().Before(a.due) {
				s.watchHeld()
				return
			}
			var err error
			if a.body, err = a.Without(a.body); err != nil {
				s.close(ReasonInternal, err)
				return
			}
			protocol.AppendFrameSize(a.head[:0], len(a.head)-protocol.FrameSizeLen+len(a.body))
		}
		q.list[0], q.list = nil, q.list[1:]
		s.keepHeld(-size)
		s.active = time.Now()
		s.client.Writev([][]byte{a.head, a.body, a.behind})
	}
	delete(s.l.holding, s)
}

// dropHeld discards the answers of a session that has closed.
func (s *session) dropHeld() {
	if s.held.timer != nil {
		s.held.timer()
	}
	s.l.Hold(-s.held.bytes)
	s.held = heldAnswers{}
	delete(s.l.holding, s)
}
