package pipeline

import (
	"time"

	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
)

// merges reports whether small batches of the source may be merged into one, which saves round trips to the destination. mu is held.
func (p *Pipeline) merges() bool {
	switch {
	case p.ws.Tuning.KeepBatches:
		return false // The operator has turned merging off.
	case p.ws.Unclean(p.topic):
		// The source may lose records in an unclean election, and the copy is then cut. A cut inside a merged batch would also hide that
		// batch's earlier records, until they are mirrored again.
		return false
	case p.shadowing():
		// A compacted partition is being rebuilt. Another mirror that copies from here may then stand inside a newly merged batch. It
		// would have to go back to that batch's start, because a batch can only be appended whole (F8). That is worth it only with
		// a long backlog, or with a destination so slow that even compressed batches are merged.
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

// mergeFor takes in how slow the destination is. eager rises with that, and from Compressed on even compressed batches are merged.
// Batches are merged as they are fetched, so the first ones may have been queued singly, before that was known. A long queue of them
// is dropped and fetched again. That happens only once, because the source's traffic may cost money. mu is held.
func (p *Pipeline) mergeFor(eager chunks.Eagerness) {
	p.gathered.Eager = eager
	// Fetching again pays only if writing the queue takes several times pressingLag, from which batches are merged across markers.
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
		return // The source has transactions, so the queue is filled from the buffer where they await their markers, and not by fetches.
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
		// Batches with LogAppendTime would lose their separate times. They are merged only if their records may get a header
		// (Pressed), and all instances are new enough to show each record's own time (Times).
		return false
	}
	return it.size <= chunks.MergeMax/2 && run.Wants(chunks.Chunk{Batch: it.batch})
}

// parted reports whether only markers, holes or their LogAppendTime keep the first two batches of a long queue apart. mu is held.
func (p *Pipeline) parted() bool {
	a, b := p.queue[0], p.queue[1]
	mergeable := p.small(a) && p.small(b) && a.epoch == b.epoch // A batch has only one leader epoch.
	// vEnd is the source offset after a batch, and base is its first one.
	return mergeable && (a.vEnd < b.base || a.logTime)
}

// crowded reports whether further batches had better not be queued for now. Only those that come together are merged, so a queue
// that took each one at once would grow for as long as they come faster than round trips.
// Each queued batch also delays all later records by a round trip, so one is enough where the source is quick. mu is held.
func (p *Pipeline) crowded() bool {
	n := len(p.queue)
	// The source is quick if its last response was small and came from a near broker (handy), and it has no transactions (txns.window).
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

// mayPress reports whether batches may be pressed, that is, merged across markers and holes. The merged batch then has holes, so each
// of its records gets a header. mu is held.
func (p *Pipeline) mayPress() bool {
	if !p.merging || p.unmerged {
		return false // Merging is not allowed now, or has failed for this partition.
	}
	// Only the proxy takes the header off again. So a topic that is to be read at the brokers later (NoNewHeaders) gets none, unless it
	// is compacted, because then its batches are merged across holes in any case.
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
