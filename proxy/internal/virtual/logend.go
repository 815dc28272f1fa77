package virtual

import (
	"cmp"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// logEnds holds three end offsets of a mirrored partition, as clients see them. The proxy validates a client's position against them. The
// field virtual is where the records end. The field position is higher if transaction markers or aborted records followed on the source
// (H11). The field shown can be higher still if the destination has lost records.
type logEnds struct {
	virtual  int64 // the end of the last visible batch
	position int64 // offsets up to position are in range; never below virtual
	// shown is the highest offset that a client may ever have seen, or maxOffset if that is unknown. It is at least position.
	shown int64
}

// findEnds finds the log's end offsets as clients see them (see [logEnds]), given the broker's high watermark hw. It normally reads the
// last visible batch below hw. No read is needed if this instance mirrors the partition, and the end in its memory is not beyond hw. The
// result is never below the end that is stored in the ledger.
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
	// The search for the last visible batch needs a lower limit. If the ledger has an end for the log, that end serves as the limit, which
	// saves a request for the broker's log start. The log start is then requested only if retention has passed that end.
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
					// The mirror has reached at least the offset at which it last resumed copying (VStart).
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

// emptyEnds returns the end offsets for a log in which the broker has no visible batch. Either retention has removed them all, or none was
// written. The parameter start is the broker's log start.
func emptyEnds(p *ledger.Partition, start int64) logEnds {
	if known := endBelow(p, maxOffset); known.ok && known.p <= start && nativeSpan(p.Log) == nil {
		return known.ends()
	}
	v := max(p.Log.Spans[len(p.Log.Spans)-1].VStart, p.Log.Start)
	return logEnds{v, v, v}
}

// lastReachable finds the last visible batch that consumers can read. If a write of the mirror has failed and the next one has landed, the
// log has a gap (H2). The proxy stops consumers at the gap, so batches after it don't count. Only batches that are newer than the mirror's
// progress in the ledger are checked, because the mirror has checked the rest.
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

// reachable finds out whether consumers can read as far as the batch h. They can't if a failed write of the mirror has left a gap just
// before h, because the proxy stops them at the gap. Batches below the mirror's known progress need no check.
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

// follows reports whether no batch is missing between b and an earlier batch. The parameter end is the client-visible offset at which the
// earlier batch ends. The mirror stores in each header the size of the hole before the batch, and the distance must match that size.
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

// endOf finds the client-visible end offset of a visible batch. The batch's header normally shows it. But if the mirror has re-encoded the
// batch to close gaps between its offsets, only the records have the source's offsets, and endOf has to read them.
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

// virtualStart finds the log start that clients see (M7). That is normally the source's log start, with two exceptions. If the
// destination's retention has removed more, the log starts at the first visible record. If a client has used DeleteRecords, the log starts
// at the offset that it requested.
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

// derivedStart finds the log start that follows from the source's log start and the first visible record. A client's DeleteRecords may have
// stored another start in the ledger. The caller, virtualStart, applies that afterwards.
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
					// The start is cached only if it lies before the failover. Records written since then could be lost and replaced in a
					// leader election, and the cache would not notice.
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

		// A detach may have made the offsets that clients see jump forward, from Skipped() to Open().VStart. No record has ever had an
		// offset in between, so a consumer there has missed nothing.
		belowOpenSpan := v < start && start == p.Log.Open().VStart
		if belowOpenSpan && v >= max(p.Log.Skipped(), p.Log.Start) {
			start = v // The consumer's position is among the offsets that the detach skipped.
		}

		// The consumer may be in a hole just before the first record. That is ruled out if its offset is below the source's log start
		// (p.Log.Start). The first batch's header can confirm the hole, but only if the hole has at most HoleMore offsets.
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

// startOrLowerBound finds the log start against which to check a Fetch at offset v. That can take a read of the oldest records, which may
// be in remote storage. A consumer of new records must not depend on that storage.
//
// So if the broker is known to still have offset v, startOrLowerBound doesn't wait for remote storage. If the read then fails with a
// retriable error, the result is the source's log start, as a lower bound.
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

// retains reports whether the broker is known to still have client-visible offset v, without a read of the log. That is so if the broker
// still has some earlier offset whose place in its log is already known.
func (r *logReader) retains(p *ledger.Partition, v int64) bool {
	end := endBelow(p, maxOffset)
	span := p.Log.SpanAtV(v)
	sample, sampled := r.index(p).floor(v)
	switch {
	case end.ok && end.p >= r.start && v >= end.v:
		return true // The log once ended at or below v, and retention has not passed that point.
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
