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

// latest sets the ListOffsets result to the log's end as clients see it, given the broker's high watermark hw. Mirrored records have no
// open transactions, so both isolation levels normally get the same end. If a switch has moved the client from the source, the ledger may
// have the source's end at that switch. The result is never below that end.
func (f *listOffsets) latest(l *offsetLookup, r *logReader, hw int64, next func()) {
	// A detach can make the offsets that clients see jump forward, so that they equal the broker's offsets. s is the part of the log that
	// clients wrote just before this jump, or nil if there was no jump. Its bounds PStart and PEnd are the broker's offsets.
	s := l.log.Log.Continued()
	beforeJump := s != nil && s.PStart <= hw && hw < s.PEnd
	if beforeJump && l.isolation != 0 {
		// For read_committed, hw is the last stable offset. It lies before the detach's jump in offsets, because a transaction from before
		// the jump is still open. So hw is translated like any offset from before the jump. The code below would wrongly conclude that
		// records were lost.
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

// leaderChanged reports whether the broker's ListOffsets result shows a leader change since mirroring last resumed, or since the failover
// if there was one.
func (l *offsetLookup) leaderChanged() bool { return l.raw.LeaderEpoch > l.log.Log.Open().PEpoch }

// snapshotAt returns a copy of the partition's ledger state, from which to compute the log's end. It leaves out mirroring progress that is
// newer than the broker's high watermark hw, or that a leader change has outdated.
func (l *offsetLookup) snapshotAt(hw int64) *ledger.Partition {
	p := *l.log
	// A checkpoint is the mirror's progress in the ledger, including any hole at the end of the source's log. A checkpoint beyond hw can't
	// be used, and without one the end offset could fall. So the older checkpoint from the request's arrival is used.
	if p.Checkpoint != nil && p.Checkpoint.P > hw {
		p.Checkpoint = l.before.checkpoint
	}
	// The instance that mirrors the partition has the log's end in memory (Live). After a leader change, that end may include batches
	// written under the new leader epoch. These are hidden until the mirror has written them again (H31), so that end is ignored.
	if l.leaderChanged() {
		p.Live = nil
	}
	return &p
}

// endAt returns the end offset to report to the client. The parameter reached is the client-visible offset after the last record below the
// high watermark hw. The result is higher if the log ends in a hole. known is false if clients may already have received a higher end.
func (l *offsetLookup) endAt(p *ledger.Partition, hw, reached int64) (end int64, known bool) {
	open := p.Log.Open()
	if open.Kind != epoch.Mirrored || p.Record.Shadow != nil {
		return reached, true
	}
	_, end = sourceEnd(p, hw, reached)
	// The end is at least the offset at which mirroring has last resumed (VStart). If a hole precedes that offset, the last known record
	// ends lower.
	end = max(end, reached, open.VStart)
	// Finding the exact end takes a Fetch, which this client's ACLs forbid. The ledger's end may be seconds old. So the newer end is used
	// that this instance's mirror had reached when the request arrived.
	if t := l.before.tail; l.reader.denied && t.Known && t.PEnd <= hw {
		end = max(end, t.VEnd)
	}
	if l.leaderChanged() {
		return end, true // The new leader may really have fewer records.
	}
	// If the mirror writes with acks=1, the progress in the ledger (cp) can be ahead of the high watermark. A hole may lie between the two.
	// An earlier response may then have reported the hole's end, which is higher than this result. So the end is reported as unknown.
	cp := checkpointOf(p)
	return end, cp == nil || cp.P <= hw || cp.V-end <= cp.P-hw
}
