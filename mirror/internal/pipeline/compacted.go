package pipeline

import (
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
)

// A compacted partition is sometimes written once more, so that Kafka's cleaner keeps no hidden record in place of a visible
// one (H1). Its ledger entry, rec, then has a second log, the shadow. The pipeline fills it like any other, but shows readers the
// end of the old log until the owner switches over. The owner is the partition's goroutine, which does all that may block.

// compaction is what only compacted topics need.
type compaction struct {
	keepTombs  time.Duration // the source's delete.retention.ms
	caught     time.Time     // when this log had last caught up, and so had seen every tombstone (M26)
	caughtOnce time.Time     // the same at the last Start, counting former owners too
	suspect    *Stretch      // a write of another that the owner has not inspected; no batch is sent behind it

	shown    ledger.Tail // the end of the log that readers see while a shadow is built
	compared time.Time   // when the source was last asked about that log
	switches bool        // the switch to the shadow is under way, so nothing is sent
}

// FoundBehind takes the broker's offsets [from, to), which the leader dst has after the last mirrored batch. The owner
// of a compacted partition must inspect it. If the pipeline has written since from was its end, the range may hold its own
// batches. It is then ignored, because the answer to that write tells the same.
func (p *Pipeline) FoundBehind(dst conns.Leader, from, to int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case !p.compacted:
		// Without compaction, another writer's record can't displace a mirrored one with the same key (H1).
	case !p.flowing:
		// The pipeline is halted, and the owner reads the log again before it goes on.
	case p.inflight != nil:
		// The range may hold the batch in flight.
	case p.suspect != nil:
		// The owner has yet to inspect an earlier range.
	case p.dst != dst || p.expected != from:
		// The leader has changed, or the pipeline has written, since the range was found.
	default:
		p.suspect = &Stretch{From: from, To: to, V: p.tail.Position}
		p.wake()
	}
}

// shadowing reports whether a shadow is being built. mu is held.
func (p *Pipeline) shadowing() bool { return p.rec != nil && p.rec.Shadow != nil }

// prepared reports whether the owner has told the end of the shown log since that was last cut. mu is held.
func (p *Pipeline) prepared() bool {
	o := p.rec.Log.Open()
	return p.shown.Known && p.shown.Gen == o.Gen && p.shown.Position == o.VStart
}

// switchDue reports whether the shadow is far enough to replace the shown log. mu is held.
func (p *Pipeline) switchDue() bool {
	if !p.shadowing() || !p.prepared() {
		return false // There is no shadow, or the end of the shown log is not known yet.
	}
	if !p.rec.Shadow.Due(p.tail.Position, p.stats.SourceEnd) {
		return false // The shadow has reached neither its Target, the offset at which it is complete, nor the source's end.
	}
	// A shadow below its Target replaces the shown log only if the source has lost records. The owner asks the source about
	// that at most once a second.
	return p.tail.Position >= p.rec.Shadow.Target || time.Since(p.compared) >= time.Second
}

// HoldWrites keeps a flowing pipeline from sending until release is called, for the switch to a shadow. It returns nil
// if the pipeline is halted, or has a write in flight.
func (p *Pipeline) HoldWrites() (release func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.flowing || p.inflight != nil {
		return nil
	}
	p.switches = true
	return func() {
		p.mu.Lock()
		p.switches = false
		p.mu.Unlock()
		p.kick()
	}
}

// lateCopy warns if a compacted partition took longer to catch up for the first time than the source keeps tombstones.
// A record that was copied early may have had a tombstone that the mirror never saw (M26). mu is held.
func (p *Pipeline) lateCopy() {
	began := p.rec.CopyFrom
	if !p.compacted || began.IsZero() {
		return // The topic has no tombstones to miss, or it is not known when its copy began.
	}
	if p.caught.After(began) || p.caughtOnce.After(began) {
		// This is not the first time that the copy has caught up, in this process or in an earlier one.
		return
	}
	if took := time.Since(began); epoch.TombstonesMissed(true, took.Milliseconds(), p.keepTombs.Milliseconds()) {
		p.met.LateCopies.Inc()
		p.slog.Warn("the compacted topic was copied for longer than the source keeps tombstones: records that were deleted there "+
			"meanwhile may be left here; raise delete.retention.ms of the source's topic and start the copy again",
			"took", took, "delete.retention.ms", p.keepTombs.Milliseconds())
	}
}
