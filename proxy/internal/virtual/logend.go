package virtual

import (
	"cmp"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// ends are the two ends of a mirror partition, both in virtual offsets. They differ if markers or aborted records
// follow the last record (H11).
type ends struct {
	virtual  int64 // end of the last live batch
	position int64 // >= virtual: up to here offsets are in range
	shown    int64 // >= position: nothing above it was ever shown; maxOffset: not known
}

// tail finds the log's ends below the broker's high watermark hw. If this instance owns the partition, it uses the ends
// that the owner published, unless they have passed hw meanwhile. Otherwise it reads the last live batch. The result is
// never below the checkpoint.
func (r *reader) tail(p *ledger.Partition, hw int64, cb func(e ends, code int16)) {
	if s := nativeSpan(p.Log); s != nil {
		r.nativeTail(p, s, hw, cb)
		return
	}
	done := cb
	cb = func(e ends, code int16) {
		e.shown = max(e.shown, everShown(p), r.h.told(r.x, p).High)
		done(e, code)
	}
	hw = frozen(p, hw)
	known := endBelow(p, hw)
	if known.ok && (known.p >= hw || known.current) {
		cb(known.ends(), 0)
		return
	}
	// A search from the checkpoint needs the physical start only if retention has passed the checkpoint.
	from := func(done func(code int16)) { done(0) }
	if !known.ok || r.bounded {
		from = r.bounds
	}
	from(func(code int16) {
		if code != 0 {
			cb(ends{}, code)
			return
		}
		low := r.start
		if known.ok {
			low = max(low, known.p)
		}
		r.lastChained(p, low, hw, func(h hit, ok bool, code int16) {
			switch {
			case code == kerr.OffsetOutOfRange.Code && !r.bounded:
				r.bounds(func(code int16) {
					if code != 0 {
						cb(ends{}, code)
						return
					}
					r.tail(p, hw, cb)
				})
			case code == kerr.TopicAuthorizationFailed.Code && known.ok:
				// The client may describe the topic but not read it. It gets the checkpoint, which is at most 10 s old.
				r.denied = true
				cb(known.ends(), 0)
			case code != 0:
				cb(ends{}, code)
			case ok:
				r.endOf(h, func(v int64, code int16) {
					// The owner's position is at least the start of the newest span.
					position := max(v, known.position, p.Log.Open().VStart)
					cb(ends{v, position, max(position, known.shown)}, code)
				})
			case known.ok:
				cb(known.ends(), 0)
			default:
				cb(emptyEnds(p, r.start), 0)
			}
		})
	})
}

func (k knownEnd) ends() ends {
	return ends{k.v, max(k.v, k.position), max(k.v, k.position, k.shown)}
}

// emptyEnds returns the ends of a log that has no live batch at or above physical offset start. Either retention
// removed the last one, or none was written.
func emptyEnds(p *ledger.Partition, start int64) ends {
	if known := endBelow(p, maxOffset); known.ok && known.p <= start && nativeSpan(p.Log) == nil {
		return known.ends()
	}
	v := max(p.Log.Spans[len(p.Log.Spans)-1].VStart, p.Log.Start)
	return ends{v, v, v}
}

// lastChained is like lastLive, but skips a batch that landed after its predecessor was lost (H2). Readers stop before
// such a batch, so the log must end there too. It checks only batches above the checkpoint, because the owner has
// judged the rest.
func (r *reader) lastChained(p *ledger.Partition, low, hi int64, cb func(h hit, ok bool, code int16)) {
	l := p.Log
	r.lastLive(p, low, hi, 1, func(h hit, ok bool, code int16) {
		if !ok || h.at.Span != len(l.Spans)-1 || l.Spans[h.at.Span].Kind != epoch.Mirrored {
			cb(h, ok, code)
			return
		}
		first := l.Spans[h.at.Span].PStart
		r.lastLive(p, max(low, first), h.at.P, 1, func(before hit, found bool, code int16) {
			expect := int64(-1) // retention took what was before
			switch cp := checkpointOf(p); {
			case code != 0:
				cb(hit{}, false, code)
				return
			case found:
				expect = before.head.ChainEnd()
			case cp != nil && cp.P == low && low > first:
				expect = cp.ChainEnd
			case low <= first:
				expect = l.Spans[h.at.Span].VStart
			}
			if expect >= 0 && !follows(h.head, expect) {
				r.lastChained(p, low, h.at.P, cb)
				return
			}
			cb(h, true, 0)
		})
	})
}

// reachable finds out whether readers can get to a live batch. A batch that the owner has not confirmed must follow its
// predecessor.
func (r *reader) reachable(p *ledger.Partition, h hit, cb func(ok bool, code int16)) {
	low := max(confirmed(p), r.start)
	if h.at.PEnd <= low {
		cb(true, 0)
		return
	}
	r.lastChained(p, low, h.at.PEnd, func(last hit, ok bool, code int16) {
		cb(ok && last.at.P == h.at.P, code)
	})
}

// follows reports whether b directly follows a batch whose chain end is end.
func follows(b epoch.Batch, end int64) bool {
	if b.Hole == epoch.HoleMore {
		return b.V-end >= int64(epoch.HoleMore)
	}
	return b.V-int64(b.Hole) == end
}

// lastLive finds the last live batch that begins in [low, hi). It searches backwards, in strides that grow while it
// finds only dead batches.
func (r *reader) lastLive(p *ledger.Partition, low, hi, stride int64, cb func(h hit, ok bool, code int16)) {
	l := p.Log
	// Skip the dead ends of closed spans.
	for i := l.SpanAtP(hi - 1); i >= 0; i = l.SpanAtP(hi - 1) {
		s := l.Spans[i]
		if s.PEnd < 0 || hi <= s.PEnd || hi <= low {
			break // No known dead end lies below hi, or nothing is left to search.
		}
		hi = s.PEnd
		if s.PEnd > s.PStart {
			break // The span has live batches, which end here.
		}
	}

	c := r.chart(p)
	hi = c.skipBack(hi)
	if hi <= low || len(l.Spans) == 0 || hi <= l.Spans[0].PStart {
		cb(hit{}, false, 0)
		return
	}
	from := max(low, hi-stride, l.Spans[0].PStart)
	size := probeBytes
	if stride > 1 {
		size = scanBytes
	}
	var last hit
	dead := true
	r.scan(l, from, hi, size, func(b protocol.Batch, e epoch.Batch) bool {
		at, live, ahead := place(l, e)
		if live {
			last = hit{append(last.batch[:0], b...), e, at} // copied, because the buffer will be released
		}
		dead = dead && !live && !ahead
		return true
	}, func(end scanEnd) {
		if dead && end.code == 0 && end.next >= hi { // the scan covered the whole range
			c.noteDead(from, hi)
		}
		if last.batch != nil || end.code != 0 {
			cb(last, end.code == 0, end.code)
			return
		}
		r.lastLive(p, low, from, stride*8, cb)
	})
}

// endOf finds a live batch's virtual end. For a renumbered batch it has to read the records.
func (r *reader) endOf(h hit, cb func(v int64, code int16)) {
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

// virtualStart finds the log start that clients see (M7). It is the source's log start, or the first live offset if the
// destination's retention has removed more, or what a client has asked for with DeleteRecords.
func (r *reader) virtualStart(p *ledger.Partition, cb func(v int64, code int16)) {
	r.derivedStart(p, func(v int64, code int16) {
		v, err := r.h.shownStart(r.key, r.chart(p), p.Record, r.start, v)
		if err != nil {
			code = cmp.Or(code, retryLater)
			if r.h.refusals.first(refusedWrite{topic: r.key.Topic}, r.h.now()) {
				r.x.Log().Warn("clients are not told where a log starts", "topic", r.key.Topic, "err", err)
			}
		}
		cb(v, code)
	})
}

// derivedStart finds the log start as far as the ledger's record and the broker's log tell it.
func (r *reader) derivedStart(p *ledger.Partition, cb func(v int64, code int16)) {
	r.bounds(func(code int16) {
		if code != 0 {
			cb(0, code)
			return
		}
		if v, ok := r.chart(p).startKnown(p, r.start); ok {
			cb(v, 0)
			return
		}
		start := r.start
		r.firstLive(p, start, r.end, func(h hit, ok bool, code int16) {
			switch {
			case code != 0:
				cb(0, code)
			case ok:
				v := h.at.V
				if in := start - h.at.P; in > 0 && h.head.Flags&epoch.FlagRenumbered == 0 { // DeleteRecords cut into it
					v += in
				}
				if s := nativeSpan(p.Log); s == nil || v < s.VStart { // an election could change a start in the native span unnoticed
					r.chart(p).setStart(start, v)
				}
				cb(max(p.Log.Start, v), 0)
			default:
				cb(max(p.Log.Start, emptyEnds(p, start).position), 0)
			}
		})
	})
}

// startAt is virtualStart for a Fetch at offset v. Retention moves the start over a hole to the next record. A reader in that hole has
// missed nothing, and must not be reset, so it gets v as the start.
func (r *reader) startAt(p *ledger.Partition, v int64, cb func(start int64, code int16)) {
	r.virtualStart(p, func(start int64, code int16) {
		if code != 0 {
			cb(start, code)
			return
		}

		// A detach may have made clients' offsets jump forward to the broker's own. The offsets from Skipped up to the open span, which
		// is the log's newest stretch, have then never had a record.
		belowOpenSpan := v < start && start == p.Log.Open().VStart
		if belowOpenSpan && v >= max(p.Log.Skipped(), p.Log.Start) {
			start = v // The reader stands among those skipped offsets.
		}

		// Offsets below the source's log start (p.Log.Start) are really gone. A mirrored batch's header has a stamp with the size of
		// the hole before it, but only up to HoleMore. So no larger hole can be proved.
		mayBeInHole := v < start && v >= p.Log.Start && start-v <= int64(epoch.HoleMore)
		if !mayBeInHole {
			cb(start, code)
			return
		}

		r.firstLive(p, r.start, r.end, func(h hit, ok bool, code int16) {
			stampedAtStart := ok && h.head.Stamped && h.at.V == start
			if stampedAtStart && v >= start-int64(h.head.Hole) {
				start = v // The stamp of the first visible batch proves that no record lay between the reader and that batch.
			}
			cb(start, code)
		})
	})
}

// startFor is startAt for a reader at offset v. If retention has certainly not reached v, the look-up is optional, and the source's log
// start will do as a lower bound. A reader of new records must not depend on the remote storage that holds the oldest ones.
func (r *reader) startFor(p *ledger.Partition, v int64, cb func(start int64, code int16)) {
	kept := r.retains(p, v)
	r.optional = kept
	r.startAt(p, v, func(start int64, code int16) {
		r.optional = false
		if kept && code == retryLater {
			start, code = p.Log.Start, 0
		}
		cb(start, code)
	})
}

// retains reports whether it is known, without a read, that retention has not reached v, an offset as clients see it. It looks for a
// place at or below v whose offset at the broker (p, PStart, P) is not below the broker's log start, r.start.
func (r *reader) retains(p *ledger.Partition, v int64) bool {
	end := endBelow(p, maxOffset)
	span := p.Log.SpanAtV(v)
	sample, sampled := r.chart(p).floor(v)
	switch {
	case end.ok && end.p >= r.start && v >= end.v:
		return true // The offset is at or above an end that the log is known to have had, and the broker still has that end.
	case span >= 0 && p.Log.Spans[span].PStart >= r.start:
		return true // The broker still has the start of the stretch of the log (span) that holds the offset.
	}
	// An earlier read has found a visible batch that begins at or below the offset, and the broker still has it.
	return sampled && sample.P >= r.start
}

// startKnown returns the virtual log start if it is known without a read.
func (c *chart) startKnown(p *ledger.Partition, physicalStart int64) (int64, bool) {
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
