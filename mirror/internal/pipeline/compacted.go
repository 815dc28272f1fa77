package pipeline

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
)

// A compacted partition is sometimes rebuilt: its records are written a second time, so that Kafka's log cleaner keeps no hidden record in
// place of a visible one (H1). The partition's ledger entry then describes a second log. The pipeline writes to the second log as usual.
// Clients keep seeing the old log until the partition's goroutine replaces the old log with the second log.

// compactionState is the part of a partition's mirroring state that only compacted topics need. It tracks whether the mirror may have
// missed tombstones. It also tracks the progress of writing the log a second time, which is needed when compaction could delete mirrored
// records in favour of hidden ones.
type compactionState struct {
	deleteRetention time.Duration // the source's delete.retention.ms
	caughtUpAt      time.Time     // caughtUpAt is when this log last caught up with the source, and so had received every tombstone (M26).
	// caughtUpBeforeStart is when the copy had last caught up with the source before mirroring resumed, possibly on another instance.
	caughtUpBeforeStart time.Time
	// uninspected is a range of offsets that somebody other than the mirror has written. Compaction could keep those records and delete
	// mirrored ones with the same keys. So no batch is sent until the partition's goroutine has checked the range.
	uninspected *ForeignRange

	// visibleTail is the end of the old log, which clients see while the partition is rebuilt in a second log.
	visibleTail  ledger.Tail
	comparedAt   time.Time // when the log that clients see was last compared with the source
	replacingLog bool      // replacingLog is set while the rebuilt log replaces the old log. No batch is sent meanwhile.
}

// ReportForeignRange reports that somebody other than the mirror has written records after the last mirrored batch. They lie at the offsets
// [from, to) of dst, the destination's leader. If the partition is compacted, the partition's goroutine is woken to inspect the range.
//
// If the pipeline has sent a batch since the range was found, the report is ignored, because the range may contain that batch. Nothing is
// missed that way: after foreign records, the batch's Produce response has a higher base offset than expected.
func (p *Pipeline) ReportForeignRange(dst conns.Leader, from, to int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case !p.compacted:
		// Without compaction, another writer's record can't displace a mirrored one with the same key (H1).
	case !p.running:
		// The pipeline is halted, and the log is read again before the pipeline restarts.
	case p.inflight != nil:
		// The range may hold the batch in flight.
	case p.uninspected != nil:
		// An earlier range has yet to be inspected.
	case p.dst != dst || p.expected != from:
		// The leader has changed, or the pipeline has written, since the range was found.
	default:
		p.uninspected = &ForeignRange{From: from, To: to, V: p.tail.Position}
		p.wake()
	}
}

// rebuilding reports whether a second copy of the compacted partition is being written. mu is held.
func (p *Pipeline) rebuilding() bool { return p.rec != nil && p.rec.Shadow != nil }

// visibleTailKnown reports whether the pipeline knows the end offset that clients see while a compacted partition is written a second time.
// Until the second copy is complete, clients read the first copy. An offset from before the first copy's last truncation doesn't count. mu
// is held.
func (p *Pipeline) visibleTailKnown() bool {
	o := p.rec.Log.Open()
	return p.visibleTail.Known && p.visibleTail.Gen == o.Gen && p.visibleTail.Position == o.VStart
}

// replaceDue applies while a compacted partition is written a second time, and clients still read the first copy. It reports whether the
// second copy has caught up enough to replace the first. mu is held.
func (p *Pipeline) replaceDue() bool {
	if !p.rebuilding() || !p.visibleTailKnown() {
		return false // No rebuild is under way, or the end of the log that clients see is not known yet.
	}
	if !p.rec.Shadow.Due(p.tail.Position, p.stats.SourceEnd) {
		return false // The rebuilt copy has reached neither its Target, the offset at which it is complete, nor the source's end.
	}
	// The new copy is complete at the offset Target, and can then replace the old copy. A new copy that ends below Target can do so only if
	// the source has lost records. Returning true makes the partition's goroutine check for such a loss, so in that case true is returned
	// at most once a second.
	return p.tail.Position >= p.rec.Shadow.Target || time.Since(p.comparedAt) >= time.Second
}

// SuspendWrites keeps a running pipeline from sending until release is called, so that a rebuilt log can replace the old log. SuspendWrites
// returns nil if the pipeline is halted, or has a write in flight.
func (p *Pipeline) SuspendWrites() (release func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.running || p.inflight != nil {
		return nil
	}
	p.replacingLog = true
	return func() {
		p.mu.Lock()
		p.replacingLog = false
		p.mu.Unlock()
		p.wakeWorkers()
	}
}

// warnIfSlowCopy logs a warning if the initial copy of a compacted partition took longer than the source's delete.retention.ms. The source
// may then have removed a tombstone before the mirror fetched it, so that a deleted record remains in the copy (M26). mu is held.
func (p *Pipeline) warnIfSlowCopy() {
	began := p.rec.CopyFrom
	if !p.compacted || began.IsZero() {
		return // The topic has no tombstones to miss, or it is not known when its copy began.
	}
	if p.caughtUpAt.After(began) || p.caughtUpBeforeStart.After(began) {
		// This is not the first time that the copy has caught up, in this process or in an earlier one.
		return
	}
	if took := time.Since(began); epoch.TombstonesMissed(true, took.Milliseconds(), p.deleteRetention.Milliseconds()) {
		p.met.LateCopies.Inc()
		p.slog.Warn("the compacted topic was copied for longer than the source keeps tombstones: records that were deleted there "+
			"meanwhile may be left here; raise delete.retention.ms of the source's topic and start the copy again",
			"took", took, "delete.retention.ms", p.deleteRetention.Milliseconds())
	}
}
