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

// A check before a switch compares the growth of the logs with the number of records that clients have sent through Lockstep. Each event
// loop has its own counts, so the hot path takes no lock.

const (
	// maxCountedTopics limits the number of topics that a loop counts, because clients choose the topics' names. At the limit, the counts
	// start again from zero.
	maxCountedTopics = 1 << 15
	handledPoll      = 10 * time.Millisecond
)

// producedCounts holds, by topic, the number of records that the clients on one event loop have produced to one cluster. A check before a
// switch compares these counts with the growth of the logs.
type producedCounts struct {
	run    string // a random id that distinguishes these counts from all earlier counts
	topics map[ledger.TopicHash]ledger.RecordCount
}

func newProducedCounts() producedCounts {
	return producedCounts{run: rand.Text(), topics: map[ledger.TopicHash]ledger.RecordCount{}}
}

// OnWriteRecords implements [guard.WriteObserver]. It counts records that the client produces to the topic s.writesTo.
func (s *session) OnWriteRecords(c ledger.RecordCount) {
	counts := &s.l.produced[s.route.side]
	if len(counts.topics) >= maxCountedTopics {
		*counts = newProducedCounts()
	}
	counts.topics[s.writesTo] = counts.topics[s.writesTo].Plus(c)
}

// Passed returns how many records the clients of all listeners have sent to the source or to the destination. Before it returns, it waits
// until the brokers have handled all those records, or until ctx ends. It makes no client wait.
func (p *Proxy) Passed(ctx context.Context, side epoch.Side) (ledger.Passed, error) {
	var mu sync.Mutex
	passed := ledger.Passed{Topics: map[ledger.TopicHash]ledger.RecordCount{}}
	runs := map[*loop]string{}
	waits := map[*loop]*writesUnderWay{}
	_, err := p.onLoops(func(l *loop) int {
		mu.Lock()
		defer mu.Unlock()
		for topic, c := range l.produced[side].topics {
			passed.Topics[topic] = passed.Topics[topic].Plus(c)
		}
		waits[l] = l.writesUnderWay(side)
		runs[l] = l.produced[side].run
		return 0
	})
	if err != nil {
		return ledger.Passed{}, err
	}
	if len(runs) == 0 { // the proxy has not started, so no loop has counted anything
		return passed, nil
	}
	var all []byte
	for _, l := range p.pool.loops {
		all = append(all, runs[l]...)
	}
	passed.Run = fmt.Sprintf("%x", ledger.HashTopic(all))
	for {
		open, err := p.onLoops(func(l *loop) int { return waits[l].remaining(l) })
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

// writesUnderWay lists the connections of one event loop whose writes the brokers may not have handled yet. A check before a switch
// compares the number of produced records with the growth of the logs. The two can agree only after the brokers have appended the records,
// so [Proxy.Passed] waits until this list is empty. Each list is used only on its own event loop.
type writesUnderWay struct {
	sessions map[*session]*awaitedWrites
	orphans  bool // a broker may also still handle writes of a connection whose client has gone
}

// awaitedWrites marks the point in one connection's requests at which the proxy counted the produced records, for a check before a switch.
// That check compares the count with the growth of the logs. So [Proxy.Passed] waits until the broker has handled all writes before this
// point.
type awaitedWrites struct {
	requests  int64  // how many requests the session had begun when its writes were counted
	queued    bool   // each of those requests is in session.inflight, or has had its response
	responses uint64 // how many responses the session must have got before the writes count as handled
}

func (l *loop) writesUnderWay(side epoch.Side) *writesUnderWay {
	w := &writesUnderWay{sessions: map[*session]*awaitedWrites{}, orphans: len(l.orphans) > 0}
	for s := range l.sessions {
		if s.route != nil && s.route.side == side && s.hasOpenWrites() {
			w.sessions[s] = &awaitedWrites{requests: s.requests}
		}
	}
	return w
}

// remaining removes from the list each connection whose listed writes the broker has handled. It returns how many connections are left.
func (w *writesUnderWay) remaining(l *loop) int {
	for s, awaited := range w.sessions {
		switch {
		case s.closed:
			w.orphans = true
			delete(w.sessions, s)
		case s.writesHandled(awaited):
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

// writesHandled reports whether the broker has handled the writes that w identifies. A broker responds in order, so one response shows that
// it has handled all earlier requests.
func (s *session) writesHandled(w *awaitedWrites) bool {
	if !s.hasOpenWrites() {
		return true
	}
	if !w.queued {
		w.queued = s.allSent(w.requests)
		w.responses = s.inflight.popped + s.inflight.throughLastWrite()
	}
	return w.queued && s.inflight.popped >= w.responses
}

// allSent reports whether the session's first requests have all been sent to the broker. The argument says how many. If the result is true,
// each of them is in s.inflight or has had its response. So the caller can learn from the responses when the broker has handled them.
func (s *session) allSent(requests int64) bool {
	if s.upstream == nil {
		return false
	}
	if !s.req.midFrame() {
		// sendProbe also closes a session whose client has paused in the middle of a request, which is not wanted here.
		s.sendProbe()
	}
	later := s.requests - requests
	if s.req.size > 0 {
		// The newest request is still being buffered. The caller doesn't wait for it, because its records are not in the counts of produced
		// records yet.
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
	case s.inflight.newestIsAcks0:
		// The newest request is a Produce with acks=0, which gets no response. sendProbe has yet to send a request after it, whose response
		// would show that the broker has handled the Produce.
		return false
	case exchanging:
		// A request that the proxy handles itself may not have reached the broker. Such requests are the session's newest, and have been
		// subtracted from the variable later. If that has made it negative, the caller is waiting for one of them.
		return later >= 0
	}
	return true
}

// throughLastWrite returns how many more responses must arrive until the broker has certainly handled all writes in the queue.
func (f *inflightQueue) throughLastWrite() (n uint64) {
	var seen uint64
	for a := range f.all {
		seen++
		if a.afterAcks0 || switched.KindOf(a.key).IsWrite() {
			n = seen
		}
	}
	return n
}
