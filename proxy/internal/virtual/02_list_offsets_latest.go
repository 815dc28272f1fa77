package virtual

import (
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// The end that ListOffsets tells must not fall while nothing is lost (KIP-207, H34). It comes from the broker's high watermark, the
// checkpoint and the owner's tail, and each of those moves by itself.

// progress is what an instance knows at one moment of how far a partition is mirrored.
type progress struct {
	checkpoint *ledger.Checkpoint // may be nil
	tail       ledger.Tail
}

// latest answers with the virtual end below the broker's high watermark hw. A mirrored span has no open transactions,
// so both isolation levels get the same end there, unless the source has told a moved client more.
func (f *listOffsets) latest(l *offsetLookup, r *reader, hw int64, next func()) {
	// A detach levels a log: from some offset on, clients see the broker's own offsets. s is the stretch before that offset which
	// clients have written since the failover, or nil without a level. PStart and PEnd are its bounds at the broker.
	s := l.log.Log.Continued()
	belowLevel := s != nil && s.PStart <= hw && hw < s.PEnd
	if belowLevel && l.isolation != 0 {
		// For read_committed, hw is the last stable offset. A transaction from before the levelling keeps it within s, so it must be
		// translated as in s. The code below would take it for a sign of lost records, and refuse the request.
		v := l.log.Log.NativeAt(hw)
		l.answer(v, -1, l.log.Log.Chain.At(v))
		next()
		return
	}

	p := l.snapshotAt(hw)
	r.tail(p, hw, func(e ends, code int16) {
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
			l.answer(max(end, f.h.told(f.x, p).At(f.q.IsolationLevel)), -1, pe)
		}
		next()
	})
}

// elected reports whether the broker has answered under a later leader epoch than the open span accepts.
func (l *offsetLookup) elected() bool { return l.raw.LeaderEpoch > l.log.Log.Open().PEpoch }

// snapshotAt returns the partition with the progress that fits the broker's answer hw.
func (l *offsetLookup) snapshotAt(hw int64) *ledger.Partition {
	p := *l.log
	// A new checkpoint has overtaken the broker's answer. Only the one before knows the markers behind the records below hw.
	if p.Checkpoint != nil && p.Checkpoint.P > hw {
		p.Checkpoint = l.before.checkpoint
	}
	// The owner's tail may count batches that are dead until they are written again (H31), and which no other instance shows.
	if l.elected() {
		p.Live = nil
	}
	return &p
}

// endAt returns the end of a log whose records below hw were found to end at the offset reached. It returns false if clients may have
// been told a higher one.
func (l *offsetLookup) endAt(p *ledger.Partition, hw, reached int64) (end int64, known bool) {
	open := p.Log.Open()
	if open.Kind != epoch.Mirrored || p.Record.Shadow != nil {
		return reached, true
	}
	_, end = sourceEnd(p, hw, reached)
	end = max(end, reached, open.VStart) // the span may begin behind a hole, and have no checkpoint yet
	// Without the present tail, a client that may not read the log would fall back to the checkpoint.
	if t := l.before.tail; l.reader.denied && t.Known && t.PEnd <= hw {
		end = max(end, t.VEnd)
	}
	if l.elected() {
		return end, true // the new leader may really have less
	}
	// With acks=1, a checkpoint can be ahead of the followers. If a hole lies in between, an earlier one may have shown its end.
	cp := checkpointOf(p)
	return end, cp == nil || cp.P <= hw || cp.V-end <= cp.P-hw
}
