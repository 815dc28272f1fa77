package pipeline

import (
	"context"
	"errors"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/mirror/internal/fetchsession"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ranges"
)

// If a small TCP window limits the copying of a partition's backlog, a rangeReader takes the partition from its fetcher for a while. The
// rangeReader fetches consecutive offset ranges over several connections. It gives the pipeline the responses in order, as if each had been
// requested at the end of the previous one.
//
// A rangeReader handles only successful responses, and only offsets below the last stable offset. It ends after any error, a diverging
// epoch, a reset of the fetch offset or a change of the leader. It then discards the ranges that it has fetched ahead. The fetcher resumes
// at the pipeline's position, and handles the problem itself.

const (
	// minRangeBacklog is the smallest backlog, in bytes, that is worth fetching in parallel ranges over extra connections.
	minRangeBacklog = 2 << 20
	// minRangeConns is the smallest number of connections with which fetching a partition in parallel pays. With fewer, a single fetcher is
	// as fast, because it gets larger responses.
	minRangeConns = 3
	// rangesPerConn is how many ranges may be fetched ahead for each connection. With fewer ranges, connections would pause behind a slow
	// range, and TCP would repeat its slow start.
	rangesPerConn = 6
	// rangeReadTime is how long a rangeReader requests new ranges. Afterwards, the fetcher measures the TCP window again, and other partitions
	// get their turn.
	rangeReadTime = time.Minute
	// maxRangeQueueBytes is the size at which a partition's write queue counts as full while the partition is fetched in parallel ranges.
	// The destination is then the bottleneck.
	maxRangeQueueBytes = 8 << 20
	// rangeStallTimeout is how long a rangeReader may keep its memory without making progress, while other fetches may be waiting for
	// memory.
	rangeStallTimeout = 5 * time.Second
)

// rangeReader fetches one partition's backlog from a distant source broker in parallel, as consecutive offset ranges over several
// connections. It passes the ranges on in order. Only the goroutine that calls run may use it.
//
// The fetcher that has started it, f, keeps running. So the rangeReader may use only f.link and those fields of f that never change.
type rangeReader struct {
	f         *fetcher
	p         *Pipeline
	plan      *ranges.Plan
	truncates bool
	pace      pacer

	token     uint64
	requests  map[*ranges.Range]*rangeRequest // one request for each range of the plan
	inFlight  int                             // the number of requests whose result has not yet been read from the channel responses
	responses chan *rangeRequest
	// until is when the reader stops requesting further ranges. Afterwards, it only fetches the offsets that are still missing between the
	// ranges it has.
	until      time.Time
	progressAt time.Time // when a response last arrived or was passed to the pipeline
	offsets    highestOffsets
}

// highestOffsets holds the highest log start offset, last stable offset and high watermark in any of a partition's parallel Fetch
// responses. They replace each response's own values. Responses are processed in a different order than the broker produced them, and an
// offset that fell would be mistaken for a truncation.
type highestOffsets struct {
	start, stable, high    int64
	requestedAt, arrivedAt time.Time // the times of the latest request that got a response, and of the latest response
}

func (m *highestOffsets) raise(q *rangeRequest) {
	a := q.response
	m.start = max(m.start, a.LogStartOffset)
	m.stable = max(m.stable, a.LastStableOffset)
	m.high = max(m.high, a.HighWatermark)
	m.arrivedAt = time.Now()
	if q.spec.requestedAt.After(m.requestedAt) {
		m.requestedAt = q.spec.requestedAt
	}
}

// queueIsLow reports whether nearly all fetched batches have been written to the destination.
func (p *Pipeline) queueIsLow() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.queued < minRangeBacklog
}

// beginRanges marks the partition as being fetched over several connections by a rangeReader, so that its usual fetcher skips it. It
// returns false if the partition is already marked, if the source's leader epoch is unknown, or if the rate limit has lately delayed the
// partition.
func (p *Pipeline) beginRanges() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.fetchesRanges || p.src.Epoch < 0 || p.limited(time.Now()) {
		return false
	}
	p.fetchesRanges = true
	return true
}

func newRangeReader(f *fetcher, p *Pipeline, plan *ranges.Plan, truncates bool) *rangeReader {
	r := &rangeReader{
		f: f, p: p, plan: plan, truncates: truncates, requests: map[*ranges.Range]*rangeRequest{}, responses: make(chan *rangeRequest),
		until: time.Now().Add(rangeReadTime), progressAt: time.Now(), offsets: highestOffsets{start: -1},
	}
	r.pace.reader.Limiter = f.pace.reader.Limiter
	r.pace.exempt = f.pace.exempt
	p.mu.Lock()
	defer p.mu.Unlock()
	r.token = p.token
	return r
}

func (r *rangeReader) memory() *Memory { return &r.f.ws.Memory[r.f.level] }

func (r *rangeReader) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer r.end()
	defer cancel()
	ticker := time.NewTicker(busyWait)
	defer ticker.Stop()
	for r.step(ctx) {
		select {
		case q := <-r.responses:
			if !r.handleResponse(ctx, q) {
				return
			}
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

func (r *rangeReader) end() {
	for r.inFlight > 0 {
		r.finishRequest(<-r.responses)
	}
	for _, q := range r.requests {
		r.forget(q)
	}
	r.f.changeLink(func(l *link) { l.readers-- })
	r.p.mu.Lock()
	r.p.fetchesRanges = false
	r.p.mu.Unlock()
	r.p.wakeWorkers()
}

// nextFetch returns the parameters of the pipeline's next fetch, and the source's last stable offset. If the returned state is
// fetchBlocked, the rangeReader must end.
func (r *rangeReader) nextFetch() (_ fetchSpec, stable int64, _ fetchState) {
	p := r.p
	p.mu.Lock()
	defer p.mu.Unlock()
	spec, _, state := p.nextFetch(r.f.broker, r.truncates, maxRangeQueueBytes, time.Now())
	switch {
	case p.token != r.token:
		return spec, 0, fetchBlocked // The position was reset or the leader has changed, so the fetched ranges are outdated.
	case p.Priority() != r.f.level:
		// The partition's zero_loss priority has changed, and each priority has its own connections and memory.
		return spec, 0, fetchBlocked
	case state == fetchDelayed || spec.requestedAt.IsZero():
		return spec, 0, fetchBlocked // The pipeline backs off after an error, or can't fetch now and has returned an empty spec.
	}
	spec.uncommitted = false
	spec.urgent = false
	spec.class = p.rateClass(spec.offset, time.Now())
	return spec, max(p.stats.SourceEnd, r.offsets.stable), state
}

// step passes fetched ranges to the pipeline, and sends further requests. It returns false if the rangeReader must end.
func (r *rangeReader) step(ctx context.Context) bool {
	for {
		spec, stable, state := r.nextFetch()
		if state == fetchBlocked || r.offsets.start > spec.offset {
			return false
		}
		if state == fetchReady {
			if next := r.plan.Take(spec.offset); next != nil {
				r.passOn(r.requests[next], spec)
				continue
			}
		}
		// The ranges are chosen from an estimate of the log's bytes per offset. If the estimate was far too low, the fetched ranges lie far
		// ahead of the next offset to mirror. They would occupy memory for too long, so the reader ends.
		if r.plan.BytesAhead(spec.offset) > 4*float64(r.memory().Limit) {
			return false
		}
		// Further ranges are requested even while the write queue is full. Otherwise TCP would repeat its slow start after each pause.
		r.requestMore(ctx, spec, stable)
		timeout := rangeStallTimeout
		if state == fetchFull && r.memory().Waiting() == 0 {
			timeout = rangeReadTime
		}
		if r.inFlight > 0 {
			return true // Responses are still to come.
		}
		// No request is in flight. The reader continues only if fetched ranges still wait to be passed on, or if the pipeline's queue is
		// full. It ends after a time without progress, because its ranges occupy memory.
		awaitsPipeline := r.plan.Len() > 0 || state == fetchFull
		return awaitsPipeline && time.Since(r.progressAt) < timeout
	}
}

// passOn gives the pipeline the response for one offset range. spec describes the Fetch that the pipeline would send next.
//
// After an election on the source, the response may not continue the records that the pipeline has. If passOn can't rule that out, it drops
// the response. The range is then requested again with LastFetchedEpoch set, so that the broker reports any divergence.
func (r *rangeReader) passOn(q *rangeRequest, spec fetchSpec) {
	defer r.forget(q)
	checked := q.spec.offset == spec.offset && q.spec.lastEpoch == spec.lastEpoch
	if q.To <= spec.offset {
		return // The pipeline has all of the range already.
	}
	if !checked && !ranges.Continues(q.response.RecordBatches, spec.offset, spec.lastEpoch) {
		return // Neither the broker nor the batches' leader epoch proves that the range continues the log (M33).
	}
	r.join(q)
	a, m := q.response, r.offsets
	a.LogStartOffset = m.start
	a.LastStableOffset = m.stable
	a.HighWatermark = m.high
	spec.requestedAt = m.requestedAt
	var due wakeUps
	r.p.handleFetchResponse(&fetchPart{p: r.p, token: r.token, spec: spec}, a, q.buf, m.arrivedAt, &due)
	due.send(r.f.ws)
	r.progressAt = time.Now()
}

func (r *rangeReader) requestMore(ctx context.Context, spec fetchSpec, stable int64) {
	for {
		now := time.Now()
		share := 0
		free := false
		r.f.changeLink(func(l *link) {
			share = l.share()
			free = l.inUse() < l.maxConns()
		})
		if share < minRangeConns-1 {
			r.until = now
		}
		end := stable
		if !now.Before(r.until) || r.plan.Len() >= rangesPerConn*share {
			end = 0
		}
		next := r.plan.Next(spec.offset, end)
		switch {
		case next == nil:
			return // There is no further range to request now.
		case r.inFlight > 0 && (r.inFlight >= share || !free):
			// A rangeReader may always have one request in flight. Further requests must fit into its share of the connections to this
			// broker, and a connection must be free. Otherwise the requests would slow down the other partitions' backlogs.
			return
		}
		if !r.requestRange(ctx, next, spec) {
			return
		}
	}
}

// requestRange sends the request for a range in a new goroutine. It returns false if the range has to wait for memory, or for the rate
// limit.
func (r *rangeReader) requestRange(ctx context.Context, next *ranges.Range, spec fetchSpec) bool {
	q := &rangeRequest{Range: next, spec: spec, began: time.Now(), reserved: int64(kconn.Room(next.Size)), charged: next.Size}
	if !r.memory().reserve(q.reserved, next.From == spec.offset && r.plan.Len() > 0) {
		return false
	}
	if !r.pace.prepay(fetchPart{p: r.p, spec: spec}, q.charged) {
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
	r.inFlight++
	go func() {
		q.err = r.fetch(ctx, q)
		r.responses <- q // This send can't block for ever, because the reader waits for all of these goroutines before it ends.
	}()
	return true
}

// finishRequest frees a request's reserved memory, counts its bytes against the rate limit, and returns its connection to the pool. It is
// called whether the request has succeeded or not.
func (r *rangeReader) finishRequest(q *rangeRequest) {
	r.inFlight--
	r.memory().add(-q.reserved)
	r.pace.chargeDifference(q.spec.class, q.responseBytes-q.charged)
	r.f.changeLink(func(l *link) {
		if q.responseBytes >= 2*laneBytes && q.warm {
			l.resize(perTrip(q.responseBytes, q.took, q.conn.RTT()))
			l.observeResponse(q.responseBytes, q.took, q.conn.RTT(), time.Now())
		}
		l.giveBack(q.conn, time.Now())
	})
}

// handleResponse processes a finished request. It returns false if the rangeReader must end.
func (r *rangeReader) handleResponse(ctx context.Context, q *rangeRequest) bool {
	// The connections are halved while this request's connection still counts.
	switch {
	case errors.Is(q.err, context.Canceled):
	case q.err != nil:
		r.f.changeLink(func(l *link) { l.backOff(q.began, time.Now()) })
	case withholdsRecords(q.response, q.spec.offset):
		r.f.giveWay(q.began, whyEmpty)
	default:
		r.f.observeDelay(q.began, q.conn.LastDelay(), q.conn.RTT())
		r.f.makeRoomForClients(ctx)
	}
	r.finishRequest(q)
	switch {
	case errors.Is(q.err, context.Canceled):
		return false
	case q.conn == nil, errors.Is(q.err, errThrottled), errors.Is(q.err, errNoRoom): // these errors don't invalidate the other ranges
		r.forget(q)
		return r.inFlight > 0 || errors.Is(q.err, errThrottled)
	case q.err != nil:
		r.p.slog.Warn("source broker: a range could not be fetched, so the partition goes on over one connection",
			"conn", r.f.addr, "err", q.err)
		return false
	case withholdsRecords(q.response, q.spec.offset):
		// The range is requested again. If it stays empty, it lies in a hole at the log's end, which only the fetcher can skip.
		r.forget(q)
		return time.Since(r.progressAt) < rangeStallTimeout
	case !isCleanResponse(q.response) || !r.plan.Complete(q.Range, q.response.RecordBatches):
		return false
	}
	r.offsets.raise(q)
	r.progressAt = time.Now()
	// Old brokers may send records beyond the last stable offset (KAFKA-9807). Returning false then ends the parallel fetching. Otherwise
	// those records could count as committed, because each response is passed on with the highest last stable offset of all parallel
	// responses.
	return q.To <= q.response.LastStableOffset
}

// isCleanResponse reports whether a partition's response has neither an error nor a diverging epoch. It returns false for nil.
func isCleanResponse(a *fetchsession.PartitionResponse) bool {
	if a == nil || a.ErrorCode != 0 {
		return false
	}
	return a.DivergingEpoch.Epoch < 0 && a.DivergingEpoch.EndOffset < 0
}

// withholdsRecords reports whether a response has no records although the partition has stable offsets from the requested one on. A broker
// responds in that way, without an error, if it could not read from tiered storage in time, or if its quota for such reads is used up.
func withholdsRecords(a *fetchsession.PartitionResponse, requested int64) bool {
	return isCleanResponse(a) && len(a.RecordBatches) == 0 && requested < a.LastStableOffset
}

func (r *rangeReader) forget(q *rangeRequest) {
	r.plan.Remove(q.Range)
	delete(r.requests, q.Range)
	if q.buf != nil {
		q.buf.Release()
	}
}
