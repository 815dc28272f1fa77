package pipeline

import (
	"time"

	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
)

// merges reports whether batches may be merged. mu is held.
func (p *Pipeline) merges() bool {
	switch {
	case p.ws.Tuning.KeepBatches:
		return false // The operator has turned merging off.
	case p.ws.Unclean(p.topic):
		// After an unclean election on the source, a cut inside a merged batch would hide its earlier records until they are
		// mirrored again.
		return false
	case p.shadowing():
		// A compacted partition is being rebuilt. A downstream mirror that stands between two merged batches would have to go
		// back to the first, because a batch can only be appended whole (F8). That is the lesser evil only with a slow
		// destination or a long backlog.
		return p.gathered.Eager >= chunks.Compressed || p.backlogged()
	}
	return true
}

// Merges reports whether batches that the owner appends may be merged.
func (p *Pipeline) Merges() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.merges() && !p.unmerged
}

// longQueue is the number of batches whose round trips take longer than fetching them again.
const longQueue = 64

// mergeFor takes in how slow the destination is. Batches are merged as they are fetched, so those of the first answers
// are not, unless distance makes it slow. A long queue of them is fetched again. That happens only once, because the
// source's traffic may cost money. mu is held.
func (p *Pipeline) mergeFor(eager chunks.Eagerness) {
	p.gathered.Eager = eager
	// The queue is far behind if writing it takes several times the lag from which batches are merged across markers.
	farBehind := len(p.queue) >= longQueue && p.trip()*time.Duration(len(p.queue)) >= 4*pressingLag
	mayRegather := farBehind && !p.regathered
	if mayRegather && p.mayPress() && p.parted() {
		// Markers or holes have kept these batches apart, before anything was known of the destination. They are fetched
		// again, once, and can then be merged.
		p.regathered = true
		p.dropQueue()
	}

	switch {
	case eager < chunks.Compressed:
		return // The destination is quick enough to take the batches as they are.
	case p.refetched:
		return // The queue has been fetched again once already.
	case len(p.queue) < longQueue:
		return // A short queue is written sooner than it is fetched again.
	case !p.merges() || p.unmerged:
		return // The batches would not be merged the second time either.
	case p.txns.window != nil:
		return // The queue is filled from the window of the source's transactions, and not from responses.
	}
	if it := p.queue[0]; it.merged == 0 && !it.logTime && p.gathered.Wants(chunks.Chunk{Batch: it.batch}) {
		// The first batch was queued singly, and would be merged now.
		p.refetched = true
		p.dropQueue()
	}
}

const (
	// shortQueue keeps a writer busy while the next answer comes.
	shortQueue = 4
	// pressingLag is how long the queue may take to write before batches are merged across markers. fewToPress batches never
	// are, however slow the destination is.
	pressingLag = 500 * time.Millisecond
	fewToPress  = 8
)

// trip is how long a write takes, or 0 if that is not known. The shorter of two leaves out a dial or a single pause. mu is held.
func (p *Pipeline) trip() time.Duration { return min(p.trips[0], p.trips[1]) }

// small reports whether an item would gain by being merged. mu is held.
func (p *Pipeline) small(it *item) bool {
	run := chunks.Run{Eager: p.gathered.Eager, Pressed: p.mayPress(), Times: p.gathered.Times}
	if it.logTime && (!run.Pressed || !run.Times) {
		return false // Batches with LogAppendTime are merged only if their records may get a header that all proxies understand.
	}
	return it.size <= chunks.MergeMax/2 && run.Wants(chunks.Chunk{Batch: it.batch})
}

// parted reports whether markers, holes or their times lie between the small batches at the head of a long queue. mu is held.
func (p *Pipeline) parted() bool {
	a, b := p.queue[0], p.queue[1]
	mergeable := p.small(a) && p.small(b) && a.epoch == b.epoch
	return mergeable && (a.vEnd < b.base || a.logTime)
}

// crowded reports whether further batches had better stay in the source or in the window for now. Only those that come
// together are merged, so a queue that took each one at once would grow for as long as they come faster than round trips.
// Each queued batch also delays all later records by a round trip, so one is enough where the source is quick. mu is held.
func (p *Pipeline) crowded() bool {
	n := len(p.queue)
	// The source is quick if its last response was small and came from a near broker, and no transaction holds records back.
	quickSource := p.handy && p.txns.window == nil
	oneIsEnough := n > 0 && p.inflight != nil && quickSource
	switch {
	case n < shortQueue && !oneIsEnough:
		return false // The writer could run out of batches before the next response comes.
	case !p.merging || p.unmerged:
		return false // Batches that come together would not be merged anyway.
	case p.queued > n*chunks.MergeMax/2:
		return false // On average, the queued batches are too large to gain by merging.
	}
	// The first and the last batch stand for the whole queue.
	return p.small(p.queue[0]) && p.small(p.queue[n-1])
}

// mayPress reports whether records may get the header that merging across markers takes. mu is held.
func (p *Pipeline) mayPress() bool {
	if !p.merging || p.unmerged {
		return false // Merging is not allowed now, or has failed for this partition.
	}
	// Only the proxy takes the header off again. So a topic that is to be read at the brokers later gets none, unless it is compacted.
	return p.compacted || !p.ws.Tuning.NoNewHeaders
}

// backlogged reports whether the round trips of separate batches would keep the partition behind. Quick writes add up to that as
// slow ones do. mu is held.
func (p *Pipeline) backlogged() bool {
	n := len(p.queue) + max(p.coming, p.behind)
	return n >= fewToPress && p.trip()*time.Duration(n) >= pressingLag
}

// singly says why a long queue of small batches is written one by one, or returns "". mu is held.
func (p *Pipeline) singly() string {
	const long, tiny = 16, 16 << 10
	if len(p.queue) < long || p.queued > len(p.queue)*tiny {
		return ""
	}
	switch {
	case p.ws.Tuning.KeepBatches:
		return "merge_small_batches is off"
	case p.ws.Unclean(p.topic):
		return "unclean_leader_election is on"
	case p.unmerged:
		return "a merged batch has failed, as the log says"
	case p.queue[0].logTime && !p.gathered.Times:
		return "each has its own LogAppendTime, and an instance of an earlier release runs"
	case p.queue[long-1].epoch-p.queue[0].epoch >= long/2:
		return "they have different leader epochs"
	case p.queue[0].logTime && p.merging && !p.mayPress():
		return "same_offsets keeps batches with LogAppendTime apart"
	case p.txns.window != nil && p.merging && !p.mayPress():
		return "same_offsets keeps transactions apart"
	}
	return ""
}

// distant reports whether batches queue up because each takes a round trip, of which the way is the larger part. mu is held.
func (p *Pipeline) distant() bool {
	if len(p.queue) < 2 || p.trip() <= slowTrip || p.ws.DestPool == nil {
		return false
	}
	return max(p.trips[0], p.trips[1]) < 2*p.ws.DestPool.Way()
}

// keepBatches turns merging off after an error, which one batch or their combined size may have caused. They are then
// written one by one, so that an error names the right batch. If it was a large merged batch, smaller ones are tried first.
// No queued batch has been appended. mu is held.
func (p *Pipeline) keepBatches(it *item, err error) {
	defer p.dropQueue()
	if it.size > chunks.MergeMax && !p.gathered.Modest {
		p.gathered.Modest = true
		return
	}
	p.unmerged = true
	p.slog.Warn("small batches of this partition are no longer merged", "err", err)
}
