package virtual

import (
	"cmp"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// logEnds holds the end offsets of a mirror partition as clients see them, against which the proxy validates a client's position. The end
// of the last record and the end of the valid offsets differ if transaction markers or aborted records follow the last record (H11).
type logEnds struct {
	virtual  int64 // the end of the last visible batch
	position int64 // offsets up to position are in range; never below virtual
	shown    int64 // no client has ever seen a higher offset; never below position, and maxOffset if unknown
}

// findEnds finds the log's client-visible ends below the broker's high watermark hw. If this instance mirrors the partition, findEnds uses
// the ends that the mirror has in memory, unless they are beyond hw. Otherwise it reads the last visible batch. The result is never below
// the end that is stored in the ledger.
func (r *logReader) findEnds(p *ledger.Partition, hw int64, cb func(e logEnds, code int16)) {
	if s := nativeSpan(p.Log); s != nil {
		r.nativeEnds(p, s, hw, cb)
		return
	}
	done := cb
	cb = func(e logEnds, code int16) {
		e.shown = max(e.shown, everShown(p), r.h.endsFromSource(r.x, p).High)
		done(e, code)
	}
	hw = limitToVisible(p, hw)
	known := endBelow(p, hw)
	if known.ok && (known.p >= hw || known.current) {
		cb(known.ends(), 0)
		return
	}
	// The search begins at the end that is stored in the ledger, if there is one. It then needs the broker's log start only if retention
	// has deleted records beyond that end.
	from := func(done func(code int16)) { done(0) }
	if !known.ok || r.hasBounds {
		from = r.bounds
	}
	from(func(code int16) {
		if code != 0 {
			cb(logEnds{}, code)
			return
		}
		low := r.start
		if known.ok {
			low = max(low, known.p)
		}
		r.lastReachable(p, low, hw, func(h visibleBatch, ok bool, code int16) {
			switch {
			case code == kerr.OffsetOutOfRange.Code && !r.hasBounds:
				r.bounds(func(code int16) {
					if code != 0 {
						cb(logEnds{}, code)
						return
					}
					r.findEnds(p, hw, cb)
				})
			case code == kerr.TopicAuthorizationFailed.Code && known.ok:
				// The client may describe the topic but not read it. It gets the end that is stored in the ledger, which is at most 10 s
				// old.
				r.denied = true
				cb(known.ends(), 0)
			case code != 0:
				cb(logEnds{}, code)
			case ok:
				r.endOf(h, func(v int64, code int16) {
					// The mirror has reached at least the start of the log's newest range.
					position := max(v, known.position, p.Log.Open().VStart)
					cb(logEnds{v, position, max(position, known.shown)}, code)
				})
			case known.ok:
				cb(known.ends(), 0)
			default:
				cb(emptyEnds(p, r.start), 0)
			}
		})
	})
}

func (k knownEnd) ends() logEnds {
	return logEnds{k.v, max(k.v, k.position), max(k.v, k.position, k.shown)}
}

// emptyEnds returns the ends of a log that has no visible batch at or above the broker's offset start. Either retention has removed the
// last batch, or no batch was written.
func emptyEnds(p *ledger.Partition, start int64) logEnds {
	if known := endBelow(p, maxOffset); known.ok && known.p <= start && nativeSpan(p.Log) == nil {
		return known.ends()
	}
	v := max(p.Log.Spans[len(p.Log.Spans)-1].VStart, p.Log.Start)
	return logEnds{v, v, v}
}

// lastReachable is like lastVisible, but skips a batch that was written after the preceding batch was lost (H2). Consumers stop before such
// a batch, so the log must end before it too. Only batches above the end in the ledger are checked, because the mirror has already checked
// the rest.
func (r *logReader) lastReachable(p *ledger.Partition, low, hi int64, cb func(h visibleBatch, ok bool, code int16)) {
	l := p.Log
	r.lastVisible(p, low, hi, 1, func(h visibleBatch, ok bool, code int16) {
		if !ok || h.at.Span != len(l.Spans)-1 || l.Spans[h.at.Span].Kind != epoch.Mirrored {
			cb(h, ok, code)
			return
		}
		first := l.Spans[h.at.Span].PStart
		r.lastVisible(p, max(low, first), h.at.P, 1, func(before visibleBatch, found bool, code int16) {
			expect := int64(-1) // expect stays -1 if retention has removed the preceding batch.
			switch cp := checkpointOf(p); {
			case code != 0:
				cb(visibleBatch{}, false, code)
				return
			case found:
				expect = before.head.ChainEnd()
			case cp != nil && cp.P == low && low > first:
				expect = cp.ChainEnd
			case low <= first:
				expect = l.Spans[h.at.Span].VStart
			}
			if expect >= 0 && !follows(h.head, expect) {
				r.lastReachable(p, low, h.at.P, cb)
				return
			}
			cb(h, true, 0)
		})
	})
}

// reachable finds out whether consumers can reach a visible batch. A batch that the mirror has not confirmed yet is reachable only if it
// directly follows the preceding batch.
func (r *logReader) reachable(p *ledger.Partition, h visibleBatch, cb func(ok bool, code int16)) {
	low := max(confirmedEnd(p), r.start)
	if h.at.PEnd <= low {
		cb(true, 0)
		return
	}
	r.lastReachable(p, low, h.at.PEnd, func(last visibleBatch, ok bool, code int16) {
		cb(ok && last.at.P == h.at.P, code)
	})
}

// follows reports whether the header of b shows that b directly follows a batch that ends at client-visible offset end.
func follows(b epoch.Batch, end int64) bool {
	if b.Hole == epoch.HoleMore {
		return b.V-end >= int64(epoch.HoleMore)
	}
	return b.V-int64(b.Hole) == end
}

// lastVisible finds the last visible batch that begins in [low, hi). It searches backwards, in strides that grow while it finds only hidden
// batches.
func (r *logReader) lastVisible(p *ledger.Partition, low, hi, stride int64, cb func(h visibleBatch, ok bool, code int16)) {
	l := p.Log
	// Skip the hidden batches that lie between two visible ranges of the log (spans).
	for i := l.SpanAtP(hi - 1); i >= 0; i = l.SpanAtP(hi - 1) {
		s := l.Spans[i]
		if s.PEnd < 0 || hi <= s.PEnd || hi <= low {
			break // No known hidden batches lie directly below hi, or nothing is left to search.
		}
		hi = s.PEnd
		if s.PEnd > s.PStart {
			break // This range of the log has visible batches, which end at hi.
		}
	}

	c := r.index(p)
	hi = c.skipBack(hi)
	if hi <= low || len(l.Spans) == 0 || hi <= l.Spans[0].PStart {
		cb(visibleBatch{}, false, 0)
		return
	}
	from := max(low, hi-stride, l.Spans[0].PStart)
	size := probeBytes
	if stride > 1 {
		size = scanBytes
	}
	var last visibleBatch
	allHidden := true
	r.scan(l, from, hi, size, func(b protocol.Batch, e epoch.Batch) bool {
		at, visible, ahead := classifyBatch(l, e)
		if visible {
			last = visibleBatch{append(last.batch[:0], b...), e, at} // copied, because the buffer will be released
		}
		allHidden = allHidden && !visible && !ahead
		return true
	}, func(end scanEnd) {
		if allHidden && end.code == 0 && end.next >= hi { // the scan covered the whole range
			c.addHidden(from, hi)
		}
		if last.batch != nil || end.code != 0 {
			cb(last, end.code == 0, end.code)
			return
		}
		r.lastVisible(p, low, from, stride*8, cb)
	})
}

// endOf finds the client-visible end offset of a visible batch. If the mirror has renumbered the batch's records, endOf has to read them.
func (r *logReader) endOf(h visibleBatch, cb func(v int64, code int16)) {
	if h.head.VCount != 0 {
		cb(h.at.VEnd, 0)
		return
	}
	b := protocol.Batch(append([]byte(nil), h.batch...)) // copied, because the worker may outlive the exchange
	var n int64
	var err error
	r.h.work.offload(r.x, func() {
		n, err = protocol.VirtualCount(b)
	}, func() {
		if err != nil {
			r.x.Log().Error("a renumbered batch can't be read",
				"topic", r.key.Topic, "partition", r.key.Partition, "offset", h.at.V, "err", err)
			cb(0, kerr.UnknownServerError.Code)
			return
		}
		cb(h.at.V+n, 0)
	})
}

// virtualStart finds the log start that clients see (M7). That is normally the source's log start. It is the first visible offset if the
// destination's retention has removed more, or the offset that a client has set with DeleteRecords.
func (r *logReader) virtualStart(p *ledger.Partition, cb func(v int64, code int16)) {
	r.derivedStart(p, func(v int64, code int16) {
		v, err := r.h.shownStart(r.key, r.index(p), p.Record, r.start, v)
		if err != nil {
			code = cmp.Or(code, retryLater)
			if r.h.refusals.shouldLog(refusedWrite{topic: r.key.Topic}, r.h.now()) {
				r.x.Log().Warn("clients are not told where a log starts", "topic", r.key.Topic, "err", err)
			}
		}
		cb(v, code)
	})
}

// derivedStart finds the log start from the partition's state in the ledger and the broker's log. It ignores a start that was stored for a
// DeleteRecords.
func (r *logReader) derivedStart(p *ledger.Partition, cb func(v int64, code int16)) {
	r.bounds(func(code int16) {
		if code != 0 {
			cb(0, code)
			return
		}
		if v, ok := r.index(p).startKnown(p, r.start); ok {
			cb(v, 0)
			return
		}
		start := r.start
		r.firstVisible(p, start, r.end, func(h visibleBatch, ok bool, code int16) {
			switch {
			case code != 0:
				cb(0, code)
			case ok:
				v := h.at.V
				if in := start - h.at.P; in > 0 && h.head.Flags&epoch.FlagRenumbered == 0 {
					// DeleteRecords has moved the log start into the batch.
					v += in
				}
				if s := nativeSpan(p.Log); s == nil || v < s.VStart {
					// A start among the records written since the failover is not cached, because a leader election could change it
					// unnoticed.
					r.index(p).setStart(start, v)
				}
				cb(max(p.Log.Start, v), 0)
			default:
				cb(max(p.Log.Start, emptyEnds(p, start).position), 0)
			}
		})
	})
}

// startForOffset returns the log start against which to check a Fetch at offset v. Retention can move the start across a hole to the next
// record. A consumer in that hole has missed no record and must not be reset, so startForOffset then returns v as the start.
func (r *logReader) startForOffset(p *ledger.Partition, v int64, cb func(start int64, code int16)) {
	r.virtualStart(p, func(start int64, code int16) {
		if code != 0 {
			cb(start, code)
			return
		}

		// A detach may have made the offsets that clients see jump forward to the broker's own. The jump goes from Skipped to the start of
		// the log's newest range, and its offsets have never had a record.
		belowOpenSpan := v < start && start == p.Log.Open().VStart
		if belowOpenSpan && v >= max(p.Log.Skipped(), p.Log.Start) {
			start = v // The consumer's position is among the offsets that the detach skipped.
		}

		// Offsets below the source's log start (p.Log.Start) are really deleted. A mirrored batch's header stores the size of the hole
		// before the batch, but only up to HoleMore. So a larger hole can't be verified.
		mayBeInHole := v < start && v >= p.Log.Start && start-v <= int64(epoch.HoleMore)
		if !mayBeInHole {
			cb(start, code)
			return
		}

		r.firstVisible(p, r.start, r.end, func(h visibleBatch, ok bool, code int16) {
			stampedAtStart := ok && h.head.Stamped && h.at.V == start
			if stampedAtStart && v >= start-int64(h.head.Hole) {
				// The header of the first visible batch shows that no record lay between the consumer's position and that batch.
				start = v
			}
			cb(start, code)
		})
	})
}

// startOrLowerBound is like startForOffset, but doesn't wait for remote storage if retention has certainly not reached v. If the look-up
// then ends in a retriable error, the result is the source's log start, as a lower bound. A consumer of new records must not depend on the
// remote storage that holds the oldest records.
func (r *logReader) startOrLowerBound(p *ledger.Partition, v int64, cb func(start int64, code int16)) {
	kept := r.retains(p, v)
	r.optional = kept
	r.startForOffset(p, v, func(start int64, code int16) {
		r.optional = false
		if kept && code == retryLater {
			start, code = p.Log.Start, 0
		}
		cb(start, code)
	})
}

// retains reports whether it is known, without a read, that retention has not reached client-visible offset v. It looks for a known
// position at or below v whose broker offset is at or above the broker's log start, r.start.
func (r *logReader) retains(p *ledger.Partition, v int64) bool {
	end := endBelow(p, maxOffset)
	span := p.Log.SpanAtV(v)
	sample, sampled := r.index(p).floor(v)
	switch {
	case end.ok && end.p >= r.start && v >= end.v:
		return true // v is at or above a known end of the log, and retention has not passed that end.
	case span >= 0 && p.Log.Spans[span].PStart >= r.start:
		return true // The broker still has the start of the span (range of the log) that contains v.
	}
	// An earlier read has found a visible batch that begins at or below v, and the broker still has that batch.
	return sampled && sample.P >= r.start
}

// startKnown returns the client-visible log start if it is known without a read.
func (c *partitionIndex) startKnown(p *ledger.Partition, physicalStart int64) (int64, bool) {
	if first := p.Log.Spans[0]; physicalStart <= first.PStart {
		return max(p.Log.Start, first.VStart), true
	}
	if s := nativeSpan(p.Log); s != nil && physicalStart >= s.PStart {
		return max(p.Log.Start, physicalStart-s.PStart+s.VStart), true
	}
	if v, ok := c.start(physicalStart); ok {
		return max(p.Log.Start, v), true
	}
	return 0, false
}
