package virtual

import (
	"bytes"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// hit is a live batch, which is one that is not hidden: a copy when a look-up found it, a piece of the response in a Fetch.
type hit struct {
	batch protocol.Batch
	head  epoch.Batch
	at    epoch.Placed
}

// firstLive finds the first live batch that ends above physical offset from and begins below to. If there is none, cb
// gets false and code 0.
func (r *reader) firstLive(lp *ledger.Partition, from, to int64, cb func(h hit, ok bool, code int16)) {
	var found hit
	l := lp.Log
	c := r.chart(lp)
	dead := from
	r.scan(l, c.skip(from), to, probeBytes, func(b protocol.Batch, e epoch.Batch) bool {
		at, live, ahead := place(l, e)
		switch {
		case live:
			found = hit{bytes.Clone(b), e, at} // copied, because the buffer will be released
		case !ahead:
			dead = e.PEnd()
		}
		return !live && !ahead
	}, func(end scanEnd) {
		if dead > from {
			c.noteDead(from, dead)
		}
		cb(found, found.batch != nil, end.code)
	})
}

// search looks up the physical offset for virtual offset v. It bisects a span by the stamps of its batches. It guesses
// first, because virtual and physical distances are usually equal.
type search struct {
	r     *reader
	log   *ledger.Partition
	chart *chart
	v     int64

	lo, loEnd int64 // the live batch at lo begins at or below v; it ends at loEnd (= lo: none known)
	hi        int64 // every live batch at or above hi begins above v
	guess     int64
	steps     int
	cb        func(p int64, code int16)
}

// maxGuesses steps may be guesses; then every other step halves the range.
const maxGuesses = 4

// locate finds a physical offset (the broker's) from which to read virtual offset v (the client's). No live batch before that offset
// ends above v. It lies close to the batch that contains v, or to the next batch if v is in a hole. The search covers [lo, hi), within
// the span s, the stretch of the log that holds v.
func (r *reader) locate(p *ledger.Partition, v int64, cb func(at int64, code int16)) {
	l := p.Log
	i := max(l.SpanAtV(v), 0)
	s := l.Spans[i]
	r.bounds(func(code int16) {
		if code != 0 {
			cb(-1, code)
			return
		}
		hi := r.end
		if i+1 < len(l.Spans) {
			hi = min(hi, l.Spans[i+1].PStart)
		}
		if s.PEnd >= 0 {
			hi = min(hi, s.PEnd)
		}
		lo := max(s.PStart, r.start)
		if s.Kind == epoch.Native {
			at := s.PStart + v - s.VStart
			if i+1 < len(l.Spans) { // v may lie in the hole before the next span
				at = min(at, l.Spans[i+1].PStart)
			}
			cb(max(lo, at), 0)
			return
		}

		// Most readers that a switch brings stand at the end, and a search for each would keep the others waiting. end is the last
		// batch's end as far as it is known without a read: end.v for clients, and end.p at the broker. The offsets from there up to
		// end.position have no records, so a reader at any of them goes on at end.p.
		end := endBelow(p, hi)
		endsInSpan := end.ok && i+1 == len(l.Spans) && end.p >= lo
		if endsInSpan && end.v <= v && v <= end.position {
			cb(end.p, 0)
			return
		}

		f := &search{r: r, log: p, chart: r.chart(p), v: v, lo: lo, loEnd: lo, hi: hi, cb: cb}
		f.guess = s.PStart + v - s.VStart
		known, ok := f.chart.floor(v)
		inSpan := ok && known.V >= s.VStart
		if inSpan && known.P > lo && known.P < hi {
			// The chart caches the offsets of batches that earlier reads have found. This one begins at or below v, and lies in the
			// range, so starting there saves reads.
			f.lo = known.P
			f.loEnd = known.P
			f.guess = known.P + v - known.V
		}
		f.step()
	})
}

func (f *search) step() {
	if f.loEnd >= f.hi {
		f.cb(f.lo, 0)
		return
	}
	q := f.loEnd + (f.hi-f.loEnd)/2
	if f.steps < maxGuesses || f.steps%2 == 0 {
		q = min(max(f.guess, f.loEnd), f.hi-1)
	}
	f.steps++
	f.r.firstLive(f.log, q, f.hi, func(h hit, _ bool, code int16) { f.judge(q, h, code) })
}

func (f *search) judge(q int64, h hit, code int16) {
	switch {
	case code != 0:
		f.cb(-1, code)
		return
	case h.batch == nil:
		f.hi = q
	case h.at.V > f.v:
		f.hi = min(q, h.at.P)
		f.guess = h.at.P - (h.at.V - f.v)
	default:
		f.chart.add(h.at.V, h.at.P)
		f.lo = max(h.at.P, f.r.start) // DeleteRecords may have cut into the batch
		f.loEnd = h.at.PEnd
		f.guess = h.at.P + (f.v - h.at.V)
		end := h.head.ChainEnd()
		switch {
		case f.v < end:
			f.hi = f.loEnd // it contains v
		case f.v == end && h.head.VCount != 0:
			f.lo = f.loEnd // what comes next begins at v or above
			f.hi = f.loEnd
		}
	}
	f.step()
}
