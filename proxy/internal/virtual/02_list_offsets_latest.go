package virtual

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// The end offset that ListOffsets returns must never fall unless records are lost (KIP-207, H34). That needs care, because the end is
// computed from three values that change independently. These are the broker's high watermark, the mirror's progress in the ledger (the
// checkpoint), and the newer progress in the mirroring instance's memory.

// mirrorProgress is a snapshot of how far a partition has been mirrored, according to the ledger and to this instance's memory. ListOffsets
// takes the snapshot when a request arrives, to compute an end offset that is consistent with the broker's response.
type mirrorProgress struct {
	checkpoint *ledger.Checkpoint // may be nil
	tail       ledger.Tail
}

// latest sets the result to the client-visible end of the records below the broker's high watermark hw. Mirrored records have no open
// transactions, so both isolation levels normally get the same end. But a client that has moved from the source may already have received a
// higher end there, and then gets that end.
func (f *listOffsets) latest(l *offsetLookup, r *logReader, hw int64, next func()) {
	// A detach can make the offsets that clients see jump forward to the broker's own. s is the range that clients wrote between the
	// failover and that jump, or nil if there was no jump. PStart and PEnd are the range's bounds in the broker's offsets.
	s := l.log.Log.Continued()
	beforeJump := s != nil && s.PStart <= hw && hw < s.PEnd
	if beforeJump && l.isolation != 0 {
		// For read_committed, hw is the last stable offset. A transaction that began before the jump keeps hw within s, so hw must be
		// translated like the offsets in s. The code below would treat such a low hw as a sign of lost records, and refuse the request.
		v := l.log.Log.NativeAt(hw)
		l.setResult(v, -1, l.log.Log.Chain.At(v))
		next()
		return
	}

	p := l.snapshotAt(hw)
	r.findEnds(p, hw, func(e logEnds, code int16) {
		end, known := l.endAt(p, hw, e.virtual)
		switch {
		case code != 0:
			l.fail(code)
		case !known:
			l.fail(retryLater)
		default:
			pe := p.Log.Chain.Newest()
			if nativeSpan(p.Log) != nil {
				pe = nativeEpoch(p.Log, hw, e.virtual, l.raw.LeaderEpoch)
			}
			l.setResult(max(end, f.h.endsFromSource(f.x, p).At(f.q.IsolationLevel)), -1, pe)
		}
		next()
	})
}

// leaderChanged reports whether the partition's leader has changed since the log's newest range (span) began, according to the epoch in the
// broker's result.
func (l *offsetLookup) leaderChanged() bool { return l.raw.LeaderEpoch > l.log.Log.Open().PEpoch }

// snapshotAt returns the partition's ledger state, with a mirroring progress that is consistent with the broker's high watermark hw.
func (l *offsetLookup) snapshotAt(hw int64) *ledger.Partition {
	p := *l.log
	// The mirror's newest progress in the ledger (Checkpoint) may be ahead of the broker's response. The progress from when the request
	// arrived is then used, because only that counts the source's markers after the records below hw.
	if p.Checkpoint != nil && p.Checkpoint.P > hw {
		p.Checkpoint = l.before.checkpoint
	}
	// After a leader change, the end in the mirroring instance's memory is ignored. That end may count batches that are hidden until they
	// are written again (H31), and no other instance shows those batches.
	if l.leaderChanged() {
		p.Live = nil
	}
	return &p
}

// endAt returns the end offset to report for a log whose records below hw end at the client-visible offset reached. known is false if
// clients may already have received a higher end.
func (l *offsetLookup) endAt(p *ledger.Partition, hw, reached int64) (end int64, known bool) {
	open := p.Log.Open()
	if open.Kind != epoch.Mirrored || p.Record.Shadow != nil {
		return reached, true
	}
	_, end = sourceEnd(p, hw, reached)
	// The log's newest range may begin after a hole, before the ledger has any progress for that range.
	end = max(end, reached, open.VStart)
	// If the client has no right to read the log, the end comes from this instance's memory, as it was when the request arrived. The result
	// would otherwise fall back to the older end in the ledger.
	if t := l.before.tail; l.reader.denied && t.Known && t.PEnd <= hw {
		end = max(end, t.VEnd)
	}
	if l.leaderChanged() {
		return end, true // The new leader may really have fewer records.
	}
	// If the mirror writes with acks=1, its progress in the ledger can be ahead of the high watermark. If a hole lies between the two,
	// clients may already have received the hole's end. The end is then reported as unknown.
	cp := checkpointOf(p)
	return end, cp == nil || cp.P <= hw || cp.V-end <= cp.P-hw
}
