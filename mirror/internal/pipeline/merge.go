package pipeline

import (
	"cmp"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// merges reports whether small batches of the source may be merged into one, which saves round trips to the destination. mu is held.
func (p *Pipeline) merges() bool {
	switch {
	case p.ws.Tuning.KeepBatches:
		return false // The operator has turned merging off.
	case p.ws.Unclean(p.topic):
		// The source may lose records in an unclean election, and the copy is then truncated. A truncation inside a merged batch would also
		// hide that batch's earlier records, until they are mirrored again.
		return false
	case p.rebuilding():
		// A compacted partition is being written a second time, so merging would change batch boundaries that readers have already seen. If
		// another mirror copies from this cluster, its next offset may then lie inside a batch. That mirror would have to go back to the
		// batch's start, because a batch can only be appended whole (F8). Merging is worth that cost only with a long backlog, or with a
		// very slow destination.
		return p.gathered.Eager >= chunks.Compressed || p.backlogged()
	}
	return true
}

// Merges reports whether small batches of this partition may be merged. It is for the partition's goroutine, which sometimes writes batches
// without the pipeline.
func (p *Pipeline) Merges() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.merges() && !p.mergeFailed
}

// longQueue is the length of the write queue from which merging the queued batches is faster than writing them one by one. That includes
// the time to fetch them again, because batches are merged only as they are fetched.
const longQueue = 64

// setMergeEagerness sets which kinds of batches are merged. Merging costs CPU and saves round trips, so a slower destination gets a higher
// level. At the level chunks.Compressed, even compressed batches are merged.
//
// Batches are merged as they are fetched, so the first batches may have been queued unmerged, before the destination's speed was known. A
// long queue of such batches is dropped and fetched again. That happens only once, because traffic from the source may be billed. mu is
// held.
func (p *Pipeline) setMergeEagerness(eager chunks.Eagerness) {
	p.gathered.Eager = eager
	// Fetching the queued batches again to merge them pays only if writing them one by one would take long.
	farBehind := len(p.queue) >= longQueue && p.writeTime()*time.Duration(len(p.queue)) >= 4*acrossHolesLag
	mayRegather := farBehind && !p.regathered
	if mayRegather && p.mayMergeAcrossHoles() && p.splitByHolesOrTimes() {
		// Batches are merged across markers and holes only if writes are known to be too slow. These batches were queued before that was
		// known. So they are fetched again, once, and can then be merged.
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
	case !p.merges() || p.mergeFailed:
		return // The batches would not be merged the second time either.
	case p.txns.buffer != nil:
		return // The source has transactions, so the queue is filled from the transaction buffer, and not by fetches.
	}
	if it := p.queue[0]; it.merged == 0 && !it.logTime && p.gathered.WorthMerging(chunks.Chunk{Batch: it.batch}) {
		// The first batch was queued unmerged, and would be merged now.
		p.refetched = true
		p.dropQueue()
	}
}

const (
	// shortQueue is the number of queued batches that keeps a writer busy until the next Fetch response arrives.
	shortQueue = 4
	// acrossHolesLag and acrossHolesMinBatches say when a partition is so far behind that its batches are merged across markers and holes.
	// Writing the pending batches one by one must take at least acrossHolesLag, and at least acrossHolesMinBatches batches must be pending.
	acrossHolesLag        = 500 * time.Millisecond
	acrossHolesMinBatches = 8
)

// writeTime returns how long a write takes, or 0 if that is not known. It uses the shorter of the last two writes, so that a dial or a
// single pause doesn't count. mu is held.
func (p *Pipeline) writeTime() time.Duration { return min(p.writeTimes[0], p.writeTimes[1]) }

// worthMerging reports whether a queued batch would gain by being merged. mu is held.
func (p *Pipeline) worthMerging(it *queueItem) bool {
	run := chunks.Merger{Eager: p.gathered.Eager, Backlogged: p.mayMergeAcrossHoles(), MergeAppendTimes: p.gathered.MergeAppendTimes}
	if it.logTime && (!run.Backlogged || !run.MergeAppendTimes) {
		// A batch with LogAppendTime has one timestamp for all its records, so a merge would lose the separate batches' timestamps. Such
		// batches are merged only under two conditions. Merging must be allowed to add a header to each record, which run.Backlogged stands
		// for here. And all instances must be new enough to restore each record's own timestamp (MergeAppendTimes).
		return false
	}
	return it.size <= chunks.MergeMax/2 && run.WorthMerging(chunks.Chunk{Batch: it.batch})
}

// splitByHolesOrTimes reports whether the first two queued batches could have been merged into one, except that a marker or a hole lies
// between them, or that they use LogAppendTime. The queue must have at least two items. mu is held.
func (p *Pipeline) splitByHolesOrTimes() bool {
	a, b := p.queue[0], p.queue[1]
	mergeable := p.worthMerging(a) && p.worthMerging(b) && a.epoch == b.epoch // A batch has only one leader epoch.
	// vEnd is the source offset after a batch, and base is a batch's first source offset.
	return mergeable && (a.vEnd < b.base || a.logTime)
}

// enoughSmallQueued reports whether the write queue has enough small batches to keep the writer busy. If so, further batches should stay on
// the source or in the transaction buffer for now. They are then queued together, which is the only way to be merged. Queued one by one,
// they could arrive faster than they are written, and each would delay all later records by a round trip. If the source responds quickly,
// one queued batch keeps the writer busy. mu is held.
func (p *Pipeline) enoughSmallQueued() bool {
	n := len(p.queue)
	// The source is quick if its last response was small and came from a near broker, and the partition has no transactions.
	quickSource := p.sourceIsQuick && p.txns.buffer == nil
	oneIsEnough := n > 0 && p.inflight != nil && quickSource
	switch {
	case n < shortQueue && !oneIsEnough:
		return false // The writer could run out of batches before the next response comes.
	case !p.merging || p.mergeFailed:
		return false // Batches that come together would not be merged anyway.
	case p.queued > n*chunks.MergeMax/2:
		return false // On average, the queued batches are too large to gain by merging.
	}
	// The first and the last batch serve as a sample of the whole queue.
	return p.worthMerging(p.queue[0]) && p.worthMerging(p.queue[n-1])
}

// mayMergeAcrossHoles reports whether batches may be merged although markers or holes lie between them. A broker numbers a batch's records
// consecutively, so each record of such a merged batch needs an extra header for its source offset. mu is held.
func (p *Pipeline) mayMergeAcrossHoles() bool {
	if !p.merging || p.mergeFailed {
		return false // Merging is not allowed now, or has failed for this partition.
	}
	// Only the proxy removes the extra header that merging across holes adds to each record. So a topic that is to be read directly at the
	// brokers later (NoNewHeaders) is not merged that way. A compacted topic is the exception, because its batches are merged across holes
	// in any case.
	return p.compacted || !p.ws.Tuning.NoNewHeaders
}

// backlogged reports whether the partition is so far behind that batches should be merged even across markers and holes. That is the case
// if writing the pending batches one by one would take at least the duration acrossHolesLag. The cause may be many batches, or slow writes.
// mu is held.
func (p *Pipeline) backlogged() bool {
	n := len(p.queue) + max(p.releasedBatches, p.sourceBatches)
	return n >= acrossHolesMinBatches && p.writeTime()*time.Duration(n) >= acrossHolesLag
}

// whyNotMerged says why a long queue of small batches is written one by one, or returns "". mu is held.
func (p *Pipeline) whyNotMerged() string {
	const long, tiny = 16, 16 << 10
	if len(p.queue) < long || p.queued > len(p.queue)*tiny {
		return ""
	}
	switch {
	case p.ws.Tuning.KeepBatches:
		return "merge_small_batches is off"
	case p.ws.Unclean(p.topic):
		return "unclean_leader_election is on"
	case p.mergeFailed:
		return "a merged batch has failed, as the log says"
	case p.queue[0].logTime && !p.gathered.MergeAppendTimes:
		return "each has its own LogAppendTime, and an instance of an earlier release runs"
	case p.queue[long-1].epoch-p.queue[0].epoch >= long/2:
		return "they have different leader epochs"
	case p.queue[0].logTime && p.merging && !p.mayMergeAcrossHoles():
		return "same_offsets keeps batches with LogAppendTime apart"
	case p.txns.buffer != nil && p.merging && !p.mayMergeAcrossHoles():
		return "same_offsets keeps transactions apart"
	}
	return ""
}

// limitedByDistance reports whether batches queue up because each write is slow, and network latency makes up most of a write's time. mu is
// held.
func (p *Pipeline) limitedByDistance() bool {
	if len(p.queue) < 2 || p.writeTime() <= slowTrip || p.ws.DestPool == nil {
		return false
	}
	return max(p.writeTimes[0], p.writeTimes[1]) < 2*p.ws.DestPool.RoundTrip()
}

// leastMergeLimit is the size of a merged batch below which a refusal for its size ends merging.
const leastMergeLimit = 4 << 10

// handleMergeFailure is called when a merged batch could not be built or was rejected. It drops the queue, none of which has been appended,
// so that the batches are fetched again. If the batch was too large, later merges are only kept smaller. Otherwise
// merging is turned off, so that an error names the source's batch that causes it. mu is held.
func (p *Pipeline) handleMergeFailure(it *queueItem, err error) {
	defer p.dropQueue()
	if errors.Is(err, protocol.ErrTooLarge) && p.sizes == nil {
		p.sizes = &p.ws.sizes
		return
	}
	// The limit applies to the source's batches, which may be smaller than the merged batch. So a limit that has not helped is halved too.
	size := min(it.size, cmp.Or(p.gathered.Limit, it.size))
	tooLarge := errors.Is(err, kerr.MessageTooLarge) || errors.Is(err, kerr.RecordListTooLarge)
	if tooLarge && size >= leastMergeLimit {
		p.gathered.Limit = size / 2
		return
	}
	p.mergeFailed = true
	p.slog.Warn("small batches of this partition are no longer merged", "err", err)
}
