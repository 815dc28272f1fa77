package pipeline

import (
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/status/exposure"
)

// A running pipeline that has copied all of the source's log becomes idle. Its partition stays in the fetch session, but fetchers and
// writers skip the pipeline. Each Fetch response that omits the partition confirms that the copy is still up to date. The fetcher stores
// the time of that response once for all its idle pipelines, in its idleConfirmation. Any change activates the pipeline again, and the
// pipeline then first copies that time into its own statistics.

// idleConfirmation holds the times of a fetcher's latest Fetch request and response. All idle partitions of the fetcher share it, because a
// response that omits a partition confirms that the partition's copy is still up to date. Its lock is taken after the lock of a pipeline.
type idleConfirmation struct {
	mu          sync.Mutex
	requestedAt time.Time   // the request was sent at this time or later
	respondedAt time.Time   // when the response arrived
	idle        int         // how many idle pipelines rely on this confirmation
	activated   []*Pipeline // activated has the pipelines that are no longer idle, but that the fetch session still treats as idle.
}

func (v *idleConfirmation) renew(requestedAt, respondedAt time.Time) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.requestedAt = requestedAt
	v.respondedAt = respondedAt
}

// assignment links a partition's pipeline to the fetcher or the writer that currently serves it, and lets the pipeline mark itself as
// active or idle there.
type assignment struct {
	loop   *brokerLoop
	member *active.Entry[*Pipeline]
}

// These constants index a pipeline's assignments.
const (
	writerSide = iota
	fetcherSide
)

// awake is the flag of a pipeline that is running and not idle. Fetchers and writers serve only pipelines with this flag.
const awake active.Reason = 1

// activityState is the part of a partition's mirroring state that says which fetcher and which writer serve the partition, and whether they
// can skip the partition because it is idle.
type activityState struct {
	confirmation *idleConfirmation // nil unless the pipeline is idle
	assignments  [2]assignment
	onChange     func(awake bool)
}

// assignTo assigns the pipeline to a fetcher or a writer, or removes the assignment if l is nil.
func (p *Pipeline) assignTo(side int, l *brokerLoop) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := p.assignments[side].loop; now != l && (now == nil || now.routed != l) {
		p.moveTo(side, l)
	}
}

// moveTo changes the pipeline's fetcher or writer to l. mu is held.
func (p *Pipeline) moveTo(side int, l *brokerLoop) {
	s := &p.assignments[side]
	if s.loop != nil {
		s.member.Remove()
	}
	*s = (assignment{loop: l})
	if l != nil {
		s.member = l.awake.Add(p)
	}
	p.activate()
}

// activate makes the fetcher and the writer serve an idle pipeline again, and calls [Options].OnChange. They skip idle pipelines, and would
// not notice new work. So any code that changes the pipeline's state must call activate, unless it is handling a broker's response. mu is
// held.
func (p *Pipeline) activate() {
	if v := p.confirmation; v != nil {
		p.applyConfirmation()
		p.exposure.ObserveIdle(exposure.Observation{At: p.stats.LastFetch, Position: p.tail.Position, Bytes: p.stats.Bytes})
		p.confirmation = nil
		v.mu.Lock()
		v.idle--
		v.activated = append(v.activated, p)
		v.mu.Unlock()
	}
	p.setActive(p.running)
}

func (p *Pipeline) setActive(is bool) {
	for _, s := range p.assignments {
		if s.loop != nil {
			s.member.SetReason(awake, is)
		}
	}
	p.onChange(is)
}

// Activate ends the pipeline's idle state, so that fetchers and writers serve the pipeline again.
func (p *Pipeline) Activate() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.activate()
}

// HaltKeepingIdle halts the pipeline like [Pipeline.Halt], but is cheaper for an idle pipeline, which is caught up and has no work. Such a
// pipeline is only marked as halted: no goroutine is woken, and the partition stays in its fetch session. The halted pipeline ignores all
// Fetch responses.
func (p *Pipeline) HaltKeepingIdle() {
	p.mu.Lock()
	idle := p.confirmation != nil
	p.running = p.running && !idle
	p.mu.Unlock()
	if !idle {
		p.Halt()
	}
}

// applyConfirmation updates an idle pipeline's statistics from the latest Fetch response that omitted the partition, as
// [Pipeline.applyFetchResponse] would have done. mu is held.
func (p *Pipeline) applyConfirmation() {
	v := p.confirmation
	if v == nil {
		return
	}
	v.mu.Lock()
	requestedAt, respondedAt := v.requestedAt, v.respondedAt
	v.mu.Unlock()
	if respondedAt.After(p.stats.LastFetch) {
		p.stats.LastFetch = respondedAt
		p.stats.CaughtUp = respondedAt
		p.reachedEndAt = respondedAt
		p.caughtUpAt = requestedAt
		p.exposure.ObserveWatermark(p.stats.SourceHigh, requestedAt, p.tail.Position)
	}
}

// whyNotIdle returns the reason why the pipeline can't be idle, or "" if it can. mu is held.
func (p *Pipeline) whyNotIdle() string {
	switch end := p.stats.SourceHigh; {
	case !p.running:
		return "it is halted"
	case len(p.queue) > 0, p.inflight != nil, p.drain, p.txns.buffer != nil,
		p.tail.Position != end, p.walk.Position != end, p.stats.SourceEnd != end:
		return "it has records to copy"
	case p.todo.err != nil, p.todo.endCheck != nil, p.uninspected != nil, p.unexamined != nil, p.rebuilding(), p.spooling():
		return "it needs its owner"
	case max(p.todo.start, min(p.allowedStart(), end)) > p.log.Start, p.start.overtaken:
		return "its log start has to move"
	case p.lastErr != "", p.stats.Verified != p.src.Epoch, p.maxVisible < 0, p.awaitsOpenUntil, p.fetchFailures > 0:
		return "it needs an answer of the source"
	}
	return ""
}

// spooling reports whether the spool has entries, which are trimmed after a while. mu is held.
func (p *Pipeline) spooling() bool {
	return p.ws.Spools != nil && (p.txns.buffer != nil || p.txns.spool.start < p.txns.spool.end)
}

// Spooling reports whether the partition's spool is in use. If so, the caller must poll [Pipeline.Needs], because writing or trimming the
// spool can become due without any event.
func (p *Pipeline) Spooling() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.spooling()
}

// tryBecomeIdle makes the pipeline idle if it has nothing left to do, and reports whether it did. q is the pipeline's part of f's last
// request, whose response arrived at now.
func (p *Pipeline) tryBecomeIdle(f *fetcher, q *fetchPart, now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.assignments[fetcherSide].loop != &f.brokerLoop:
		return false // Another fetcher has the pipeline now.
	case p.confirmation != nil:
		return false // The pipeline is idle already.
	case p.token != q.token || !p.stats.LastFetch.Equal(now):
		// The fetch offset was reset since the request, or the pipeline has ignored the response. So the response doesn't prove that the
		// copy is up to date.
		return false
	case p.walk.Position != q.spec.offset:
		return false // The fetch session would keep requesting a different offset than the pipeline's position.
	case p.whyNotIdle() != "":
		return false // The pipeline has work left.
	}
	p.confirmation = &f.confirmation
	// The queue, responseBufs and gathered are empty, but their capacity occupies memory.
	p.queue = nil
	p.responseBufs = nil
	p.gathered = chunks.Merger{Eager: p.gathered.Eager, Limit: p.gathered.Limit, HoleBase: p.gathered.HoleBase}
	f.confirmation.mu.Lock()
	f.confirmation.idle++
	f.confirmation.mu.Unlock()
	p.setActive(false)
	return true
}

// Audit checks that a partition which is skipped as idle really has nothing to do. It returns a description of any pending work, or "". A
// description means a bug: some code has changed the pipeline without ending its idle state.
func (p *Pipeline) Audit() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.confirmation == nil || !p.running {
		return ""
	}
	return p.whyNotIdle()
}

// A broker reads every partition of a fetch session for each request, even the partitions that get no records. To reduce that work, a Fetch
// for manyIdle or more such partitions extends its maximum wait by up to maxExtraIdleWait. A new record still ends the wait at once.
//
// The cost is that the verdict's estimate of how many seconds a failover would lose grows by twice the extension. The estimate still stays
// far below the time after which the source counts as not responding.
const (
	manyIdle         = 1000
	maxExtraIdleWait = 250 * time.Millisecond
)

// idleWait returns the maximum wait of a Fetch request that is only for n idle partitions.
func idleWait(n int, usual time.Duration) time.Duration {
	if n < manyIdle {
		return usual
	}
	return usual + min(usual/2, maxExtraIdleWait)
}

// idlePartition is a fetcher's entry for a partition that is caught up and gets no records. It lets the fetcher find the partition's
// pipeline when a Fetch response contains the partition again. The fetch session stores the partition's offset and epochs.
type idlePartition struct {
	p     *Pipeline
	token uint64
	since time.Time
}

// releaseActivated makes the fetcher stop skipping the partitions whose idle state other goroutines have ended. The fetcher then handles
// those partitions in its requests again.
func (f *fetcher) releaseActivated() {
	f.confirmation.mu.Lock()
	activated := f.confirmation.activated
	f.confirmation.activated = nil
	f.confirmation.mu.Unlock()
	for _, p := range activated {
		p.mu.Lock()
		again := p.confirmation == &f.confirmation // the pipeline has become idle again since
		p.mu.Unlock()
		if k := partkey.Of(p.topic, p.partition); !again && f.idlePartitions[k].p == p {
			delete(f.idlePartitions, k)
			f.session.UnmarkIdle(k)
		}
	}
}

// activateAll activates all idle pipelines of f. Any goroutine may call it.
func (f *fetcher) activateAll() {
	for _, p := range f.partitions() {
		p.mu.Lock()
		if p.confirmation == &f.confirmation {
			p.activate()
		}
		p.mu.Unlock()
	}
}

// ActivateUnconfirmed ends the idle state of the pipelines whose fetcher has had no Fetch response after the given time. Idle pipelines
// count as up to date, and only regular responses confirm that they are.
func (ws *Workers) ActivateUnconfirmed(since time.Time) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for f := range ws.allFetchers {
		f.confirmation.mu.Lock()
		lapsed := f.confirmation.idle > 0 && !f.confirmation.respondedAt.After(since)
		f.confirmation.mu.Unlock()
		if lapsed {
			f.activateAll()
		}
	}
}

// IdleConfirmedAt looks at the latest Fetch of each fetcher that has idle pipelines. It returns when the oldest of those requests was sent,
// and when the newest response arrived.
func (ws *Workers) IdleConfirmedAt() (requestedAt, respondedAt time.Time) {
	ws.mu.Lock()
	defer ws.mu.Unlock()
	for f := range ws.allFetchers {
		if f.ws != ws.servingWorkers() {
			continue
		}
		v := &f.confirmation
		v.mu.Lock()
		if v.idle > 0 && (requestedAt.IsZero() || v.requestedAt.Before(requestedAt)) {
			requestedAt = v.requestedAt
		}
		if v.idle > 0 && v.respondedAt.After(respondedAt) {
			respondedAt = v.respondedAt
		}
		v.mu.Unlock()
	}
	return requestedAt, respondedAt
}
