package virtual

import (
	"bytes"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// visibleBatch is a batch in the broker's log that clients may see, with its parsed header and the offsets at which clients see it.
// Look-ups return it with a copy of the batch's bytes. In a Fetch, the bytes are part of the broker's response.
type visibleBatch struct {
	batch protocol.Batch
	head  epoch.Batch
	at    epoch.Placed
}

// firstVisible finds the first visible batch that overlaps the range [from, to) of the broker's offsets. If there is none, cb gets false
// and code 0.
func (r *logReader) firstVisible(lp *ledger.Partition, from, to int64, cb func(h visibleBatch, ok bool, code int16)) {
	var found visibleBatch
	l := lp.Log
	c := r.index(lp)
	hiddenEnd := from
	r.scan(l, c.skip(from), to, probeBytes, func(b protocol.Batch, e epoch.Batch) bool {
		at, visible, ahead := classifyBatch(l, e)
		switch {
		case visible:
			found = visibleBatch{bytes.Clone(b), e, at} // copied, because the buffer will be released
		case !ahead:
			hiddenEnd = e.PEnd()
		}
		return !visible && !ahead
	}, func(end scanEnd) {
		if hiddenEnd > from {
			c.addHidden(from, hiddenEnd)
		}
		cb(found, found.batch != nil, end.code)
	})
}

// offsetSearch is the state of a binary search for the broker's offset that corresponds to client-visible offset v. It reads the source
// offsets in the headers of mirrored batches. The first steps are guesses, because distances in both numberings are usually equal.
type offsetSearch struct {
	r     *logReader
	log   *ledger.Partition
	index *partitionIndex
	v     int64

	lo, loEnd int64 // The visible batch at lo begins at or below v, and ends at loEnd. loEnd equals lo if no such batch is known.
	hi        int64 // every visible batch at or above hi begins above v
	guess     int64
	steps     int
	cb        func(p int64, code int16)
}

// maxGuesses is how many steps at the start of an [offsetSearch] guess the broker's offset. After that, the search alternates between
// guessing and halving the range.
const maxGuesses = 4

// locate finds a broker offset from which to read client-visible offset v. No visible batch before the result ends above v. The result lies
// close to the batch that contains v, or close to the next batch if v is in a hole. The search covers only the range of the log (span) that
// contains v.
func (r *logReader) locate(p *ledger.Partition, v int64, cb func(at int64, code int16)) {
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
			if i+1 < len(l.Spans) { // v may lie in the hole before the log's next range
				at = min(at, l.Spans[i+1].PStart)
			}
			cb(max(lo, at), 0)
			return
		}

		// After a switch, most consumers are at the log's end, and searching the log for each of them would be slow. So the end that is
		// known from memory or from the ledger is tried first. The records end at end.v for clients, which is end.p at the broker. A hole
		// may follow up to end.position. A consumer anywhere in that range continues at end.p.
		end := endBelow(p, hi)
		endsInSpan := end.ok && i+1 == len(l.Spans) && end.p >= lo
		if endsInSpan && end.v <= v && v <= end.position {
			cb(end.p, 0)
			return
		}

		f := &offsetSearch{r: r, log: p, index: r.index(p), v: v, lo: lo, loEnd: lo, hi: hi, cb: cb}
		f.guess = s.PStart + v - s.VStart
		known, ok := f.index.floor(v)
		inSpan := ok && known.V >= s.VStart
		if inSpan && known.P > lo && known.P < hi {
			// An earlier read has cached a batch that begins at or below v and lies in the search range. Starting at that batch saves
			// reads.
			f.lo = known.P
			f.loEnd = known.P
			f.guess = known.P + v - known.V
		}
		f.step()
	})
}

func (f *offsetSearch) step() {
	if f.loEnd >= f.hi {
		f.cb(f.lo, 0)
		return
	}
	q := f.loEnd + (f.hi-f.loEnd)/2
	if f.steps < maxGuesses || f.steps%2 == 0 {
		q = min(max(f.guess, f.loEnd), f.hi-1)
	}
	f.steps++
	f.r.firstVisible(f.log, q, f.hi, func(h visibleBatch, _ bool, code int16) { f.narrow(q, h, code) })
}

func (f *offsetSearch) narrow(q int64, h visibleBatch, code int16) {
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
		f.index.add(h.at.V, h.at.P)
		f.lo = max(h.at.P, f.r.start) // DeleteRecords may have moved the log start into the batch.
		f.loEnd = h.at.PEnd
		f.guess = h.at.P + (f.v - h.at.V)
		end := h.head.ChainEnd()
		switch {
		case f.v < end:
			f.hi = f.loEnd // The batch contains v.
		case f.v == end && h.head.VCount != 0:
			f.lo = f.loEnd // The next batch begins at v or above.
			f.hi = f.loEnd
		}
	}
	f.step()
}
