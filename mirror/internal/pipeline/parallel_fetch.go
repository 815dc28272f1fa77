package pipeline

import (
	"context"
	"errors"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fetchsession"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ranges"
)

// A partition whose backlog a small TCP window limits leaves its fetcher for a while. A reader fetches consecutive ranges of it on several
// connections, and gives the pipeline their answers in order, as if each had been asked for at the end of the one before.
//
// A reader handles only what goes well, and only below the last stable offset. At any error, objection of the source or change of the
// pipeline's token, it discards what lies ahead and ends. The fetcher then asks at the position, and meets the cause itself.

const (
	// aheadFrom is the backlog in bytes from which ranges are worth their connections.
	aheadFrom = 2 << 20
	// leastShare is the number of connections from which ranges are faster than a fetcher, whose answers are larger.
	leastShare = 3
	// rangesEach connection may lie ahead. With fewer, connections would pause behind a slow range, and TCP would start slowly again.
	rangesEach = 6
	// After aheadFor, the fetcher measures the window again, and other partitions get their turn.
	aheadFor = time.Minute
	// aheadQueue is the number of queued bytes at which the destination is the limit.
	aheadQueue = 8 << 20
	// aheadStall is how long a reader keeps memory that others wait for, without getting on.
	aheadStall = 5 * time.Second
)

// reader belongs to the goroutine of its run. Of the fetcher it uses only the link, and the fields that never change.
type reader struct {
	f         *fetcher
	p         *Pipeline
	plan      *ranges.Plan
	truncates bool
	pace      pacer

	token    uint64
	requests map[*ranges.Range]*rangeRequest // one for each range of the plan
	flying   int                             // of those, the ones that have yet to come from answers
	answers  chan *rangeRequest
	until    time.Time // from then on, only gaps are filled
	moved    time.Time // when an answer last came or was passed on
	marks    marks
}

// marks are the highest that any answer has named. Answers are passed on in another order than they were read in, and the pipeline
// would take a mark that falls for a truncation.
type marks struct {
	start, stable, high int64
	asked, arrived      time.Time // of the latest request that was answered, and of the latest answer
}

func (m *marks) raise(q *rangeRequest) {
	a := q.answer
	m.start = max(m.start, a.LogStartOffset)
	m.stable = max(m.stable, a.LastStableOffset)
	m.high = max(m.high, a.HighWatermark)
	m.arrived = time.Now()
	if q.spec.asked.After(m.asked) {
		m.asked = q.spec.asked
	}
}

// starves reports whether the destination has taken nearly all that was fetched.
func (p *Pipeline) starves() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.queued < aheadFrom
}

// beginRanges takes the pipeline from its fetcher, unless it has a reader or could not use one.
func (p *Pipeline) beginRanges() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ranged || p.src.Epoch < 0 || p.limited(time.Now()) {
		return false
	}
	p.ranged = true
	return true
}

func newReader(f *fetcher, p *Pipeline, plan *ranges.Plan, truncates bool) *reader {
	r := &reader{
		f: f, p: p, plan: plan, truncates: truncates, requests: map[*ranges.Range]*rangeRequest{}, answers: make(chan *rangeRequest),
		until: time.Now().Add(aheadFor), moved: time.Now(), marks: marks{start: -1},
	}
	r.pace.reader.Limiter = f.pace.reader.Limiter
	r.pace.exempt = f.pace.exempt
	p.mu.Lock()
	defer p.mu.Unlock()
	r.token = p.token
	return r
}

func (r *reader) memory() *Memory { return &r.f.ws.Memory[r.f.level] }

func (r *reader) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer r.end()
	defer cancel()
	look := time.NewTicker(busyWait)
	defer look.Stop()
	for r.step(ctx) {
		select {
		case q := <-r.answers:
			if !r.received(q) {
				return
			}
		case <-look.C:
		case <-ctx.Done():
			return
		}
	}
}

func (r *reader) end() {
	for r.flying > 0 {
		r.landed(<-r.answers)
	}
	for _, q := range r.requests {
		r.forget(q)
	}
	r.f.changeLink(func(l *link) { l.readers-- })
	r.p.mu.Lock()
	r.p.ranged = false
	r.p.mu.Unlock()
	r.p.kick()
}

// look returns where the pipeline goes on, and the source's last stable offset. The state fetchNot ends the reader.
func (r *reader) look() (_ fetchSpec, stable int64, _ fetchState) {
	p := r.p
	p.mu.Lock()
	defer p.mu.Unlock()
	spec, _, state := p.nextFetch(r.f.broker, r.truncates, aheadQueue, time.Now())
	switch {
	case p.token != r.token:
		return spec, 0, fetchNot // The position was reset or the leader has changed, so the ranges don't count any more.
	case p.Priority() != r.f.level:
		return spec, 0, fetchNot // The partition has another priority for zero_loss now, and each has its own connections and memory.
	case state == fetchWaits || spec.asked.IsZero():
		return spec, 0, fetchNot // The pipeline backs off after an error, or can't fetch now and has returned an empty spec.
	}
	spec.uncommitted = false
	spec.urgent = false
	spec.rank = p.rank(spec.offset, time.Now())
	return spec, max(p.stats.SourceEnd, r.marks.stable), state
}

// step passes answers on and sends requests. It returns false if the reader is to end.
func (r *reader) step(ctx context.Context) bool {
	for {
		spec, stable, state := r.look()
		if state == fetchNot || r.marks.start > spec.offset {
			return false
		}
		if state == fetchReady {
			if next := r.plan.Take(spec.offset); next != nil {
				r.passOn(r.requests[next], spec)
				continue
			}
		}
		// Where a log gets much denser, ranges that were meant to be the next ones would hold their memory for long.
		if r.plan.Reach(spec.offset) > 4*float64(r.memory().Limit) {
			return false
		}
		r.askMore(ctx, spec, stable) // also while the queue is full, or TCP would start slowly after each pause
		patience := aheadStall
		if state == fetchFull && r.memory().Waiting() == 0 {
			patience = aheadFor
		}
		if r.flying > 0 {
			return true // Responses are still to come.
		}
		// No request is under way. The reader stays only if it has fetched ranges left (plan), or the pipeline's queue is full. It gives up
		// after a time without progress, because its ranges hold memory.
		awaitsPipeline := r.plan.Len() > 0 || state == fetchFull
		return awaitsPipeline && time.Since(r.moved) < patience
	}
}

// passOn gives a fetched range to the pipeline, which goes on at spec. It drops a range that may be of another log, after an election on
// the source. That range is then asked for again with the pipeline's last leader epoch, which the broker checks.
func (r *reader) passOn(q *rangeRequest, spec fetchSpec) {
	defer r.forget(q)
	checked := q.spec.offset == spec.offset && q.spec.lastEpoch == spec.lastEpoch
	if q.To <= spec.offset {
		return // The pipeline has all of the range already.
	}
	if !checked && !ranges.Continues(q.answer.RecordBatches, spec.offset, spec.lastEpoch) {
		return // Neither the broker nor the batches' leader epoch proves that the range continues the log (M33).
	}
	r.join(q)
	a, m := q.answer, r.marks
	a.LogStartOffset = m.start
	a.LastStableOffset = m.stable
	a.HighWatermark = m.high
	spec.asked = m.asked
	var due wakeUps
	r.p.fetched(&asked{p: r.p, token: r.token, spec: spec}, a, q.buf, m.arrived, &due)
	due.send(r.f.ws)
	r.moved = time.Now()
}

func (r *reader) askMore(ctx context.Context, spec fetchSpec, stable int64) {
	for {
		now := time.Now()
		share := 0
		free := false
		r.f.changeLink(func(l *link) {
			share = l.share(now)
			free = l.behind+l.lent < l.most(now)
		})
		if share < leastShare-1 {
			r.until = now
		}
		end := stable
		if !now.Before(r.until) || r.plan.Len() >= rangesEach*share {
			end = 0
		}
		next := r.plan.Next(spec.offset, end)
		switch {
		case next == nil:
			return // There is no further range to ask for now.
		case r.flying > 0 && (r.flying >= share || !free):
			// A reader may always have one request under way. More must fit into its share of the connections to this broker, and one of
			// those must be free. Otherwise it would slow the other partitions' backlogs down.
			return
		}
		if !r.ask(ctx, next, spec) {
			return
		}
	}
}

// ask returns false if the range has to wait for memory, or for the limit in bytes per second.
func (r *reader) ask(ctx context.Context, next *ranges.Range, spec fetchSpec) bool {
	q := &rangeRequest{Range: next, spec: spec, reserved: int64(kconn.Room(next.Size)), charged: next.Size}
	if !r.memory().reserve(q.reserved, next.From == spec.offset && r.plan.Len() > 0) {
		return false
	}
	if !r.pace.prepay(asked{p: r.p, spec: spec}, q.charged) {
		r.memory().add(-q.reserved)
		return false
	}
	if next.From != spec.offset {
		q.spec.offset = next.From
		q.spec.lastEpoch = -1
	}
	r.f.changeLink(func(l *link) { q.conn = l.borrow(r.f.addr) })
	r.plan.Add(next)
	r.requests[next] = q
	r.flying++
	go func() {
		q.err = r.fetch(ctx, q)
		r.answers <- q // end waits for it
	}()
	return true
}

// landed settles a request's accounts, whatever has come of it.
func (r *reader) landed(q *rangeRequest) {
	r.flying--
	r.memory().add(-q.reserved)
	r.pace.settle(q.spec.rank, q.brought-q.charged)
	r.f.changeLink(func(l *link) {
		if q.brought >= 2*laneBytes && q.warm {
			l.resize(perTrip(q.brought, q.took, q.conn.RTT()))
			l.sawAnswer(q.brought, q.took, q.conn.RTT(), time.Now())
		}
		l.giveBack(q.conn, time.Now())
	})
}

// received returns false if the reader is to end.
func (r *reader) received(q *rangeRequest) bool {
	r.landed(q)
	switch {
	case errors.Is(q.err, context.Canceled):
		return false
	case q.conn == nil, errors.Is(q.err, errThrottled), errors.Is(q.err, errNoRoom): // nothing is wrong with what lies ahead
		r.f.changeLink(func(l *link) { l.backOff(time.Now()) })
		r.forget(q)
		return r.flying > 0 || errors.Is(q.err, errThrottled)
	case q.err != nil:
		r.p.slog.Warn("source broker: a range could not be fetched, so the partition goes on over one connection",
			"conn", r.f.addr, "err", q.err)
		r.f.changeLink(func(l *link) { l.backOff(time.Now()) })
		return false
	case !plain(q.answer) || !r.plan.Answer(q.Range, q.answer.RecordBatches):
		return false
	}
	r.marks.raise(q)
	r.moved = time.Now()
	return q.To <= q.answer.LastStableOffset // old brokers may send more (KAFKA-9807), which higher marks would call committed
}

// plain reports whether a partition's response has neither an error nor a diverging epoch. It accepts nil.
func plain(a *fetchsession.Answer) bool {
	if a == nil || a.ErrorCode != 0 {
		return false
	}
	return a.DivergingEpoch.Epoch < 0 && a.DivergingEpoch.EndOffset < 0
}

func (r *reader) forget(q *rangeRequest) {
	r.plan.Remove(q.Range)
	delete(r.requests, q.Range)
	if q.buf != nil {
		q.buf.Release()
	}
}
