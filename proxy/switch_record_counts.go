package proxy

import (
	"context"
	"crypto/rand"
	"fmt"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/proxy/internal/switched"
)

// The check before a switch compares the growth of the logs with the records that clients have sent through Lockstep. Each loop
// counts for itself, so the hot path takes no lock.

const (
	// mostCounted bounds the topics that a loop counts, because clients choose their names. Beyond it, the counts begin again.
	mostCounted = 1 << 15
	handledPoll = 10 * time.Millisecond
)

// passedCounts is what one loop has counted for one side.
type passedCounts struct {
	run    string // tells these counts from all earlier ones
	topics map[ledger.TopicHash]ledger.RecordCount
}

func newPassedCounts() passedCounts {
	return passedCounts{run: rand.Text(), topics: map[ledger.TopicHash]ledger.RecordCount{}}
}

// Sends implements [guard.Writer].
func (s *session) Sends(c ledger.RecordCount) {
	counts := &s.l.passed[s.route.side]
	if len(counts.topics) >= mostCounted {
		*counts = newPassedCounts()
	}
	counts.topics[s.writesTo] = counts.topics[s.writesTo].Plus(c)
}

// Passed counts the records that the clients of any listener have sent to one side. It then waits until the brokers have handled
// them all, or until ctx ends. It holds no client back.
func (p *Proxy) Passed(ctx context.Context, side epoch.Side) (ledger.Passed, error) {
	var mu sync.Mutex
	passed := ledger.Passed{Topics: map[ledger.TopicHash]ledger.RecordCount{}}
	runs := map[*loop]string{}
	waits := map[*loop]*writesUnderWay{}
	_, err := p.onLoops(func(l *loop) int {
		mu.Lock()
		defer mu.Unlock()
		for topic, c := range l.passed[side].topics {
			passed.Topics[topic] = passed.Topics[topic].Plus(c)
		}
		waits[l] = l.writesUnderWay(side)
		runs[l] = l.passed[side].run
		return 0
	})
	if err != nil {
		return ledger.Passed{}, err
	}
	if len(runs) == 0 { // the proxy has not started, so the maps have no loop
		return passed, nil
	}
	var all []byte
	for _, l := range p.engine.loops {
		all = append(all, runs[l]...)
	}
	passed.Run = fmt.Sprintf("%x", ledger.HashTopic(all))
	for {
		open, err := p.onLoops(func(l *loop) int { return waits[l].left(l) })
		if err != nil {
			return ledger.Passed{}, err
		}
		if open == 0 {
			return passed, nil
		}
		if !backoff.Sleep(ctx, handledPoll) {
			break
		}
	}
	var unsettled writeWatch
	_, err = p.onLoops(func(l *loop) int {
		unsettled.join(waits[l].topics())
		return 0
	})
	if err != nil {
		return ledger.Passed{}, err
	}
	passed.Unsettled = unsettled.touched
	return passed, nil
}

// writesUnderWay has a loop's sessions whose counted writes the brokers may not have handled yet. Only that loop uses it.
type writesUnderWay struct {
	sessions map[*session]*awaitedWrites
	orphans  bool // the same holds for a connection whose client has gone
}

// awaitedWrites is the wait for one session.
type awaitedWrites struct {
	requests int64  // how many it had begun when its writes were counted
	queued   bool   // all of those are in its fifo, or answered
	answers  uint64 // how many answers its fifo must then have got
}

func (l *loop) writesUnderWay(side epoch.Side) *writesUnderWay {
	w := &writesUnderWay{sessions: map[*session]*awaitedWrites{}, orphans: len(l.orphans) > 0}
	for s := range l.sessions {
		if s.route != nil && s.route.side == side && s.writing() {
			w.sessions[s] = &awaitedWrites{requests: s.requests}
		}
	}
	return w
}

// left returns the number of connections that are still awaited.
func (w *writesUnderWay) left(l *loop) int {
	for s, awaited := range w.sessions {
		switch {
		case s.closed:
			w.orphans = true
			delete(w.sessions, s)
		case s.handled(awaited):
			delete(w.sessions, s)
		}
	}
	w.orphans = w.orphans && len(l.orphans) > 0
	if w.orphans {
		return len(w.sessions) + 1
	}
	return len(w.sessions)
}

func (w *writesUnderWay) topics() ledger.Touched {
	t := ledger.Touched{All: w.orphans}
	for s := range w.sessions {
		t.Join(s.touched)
	}
	return t
}

// handled reports whether the broker has handled the awaited writes. It answers in order, so one answer proves all before it.
func (s *session) handled(w *awaitedWrites) bool {
	if !s.writing() {
		return true
	}
	if !w.queued {
		w.queued = s.queue(w.requests)
		w.answers = s.fifo.popped + s.fifo.throughLastWrite()
	}
	return w.queued && s.fifo.popped >= w.answers
}

// queue reports whether each of the session's first requests has had its response, or has an entry in the fifo, which lists the
// responses that the broker owes. The caller can then tell by those responses when the broker has handled the requests.
func (s *session) queue(requests int64) bool {
	if s.upstream == nil {
		return false
	}
	if !s.req.midFrame() { // in the middle of a request, prove would close a client that is slow
		s.prove()
	}
	later := s.requests - requests
	if s.req.size > 0 { // a request that is still being read in whole has not been counted
		later--
	}
	for _, x := range [...]*exchange{s.x, s.waiting} {
		if x != nil {
			later--
		}
	}
	exchanging := s.x != nil || s.waiting != nil
	switch {
	case s.closed:
		return false
	case s.fifo.unproven:
		// The newest request is a Produce with acks=0, which gets no response. prove has yet to send a request after it, whose response
		// would show that the broker has handled the Produce.
		return false
	case exchanging:
		// A request that the proxy handles itself may not have reached the broker. That is harmless only if it is not among the first
		// requests, and later is negative if it is.
		return later >= 0
	}
	return true
}

// throughLastWrite counts the entries up to the last one whose answer proves a write.
func (f *fifo) throughLastWrite() (n uint64) {
	var seen uint64
	for a := range f.all {
		seen++
		if a.proves || switched.KindOf(a.key).Changes() {
			n = seen
		}
	}
	return n
}
