package virtual

import "github.com/lockstep-kafka/lockstep/protocol"

// The broker keeps a request's limits for the batches as it stores them. But restored batches can be many times larger,
// markers are added, and an answer may be made of two. So the proxy counts what the client gets, by the broker's rule
// (KIP-74): partitions are served in order, and only the answer's first batch may exceed a limit.

// brokerFetchMax is the default of a broker's fetch.max.bytes, which protects a client that asks for more than it can take.
const brokerFetchMax = 55 << 20

// markerSize is the size of a protocol.MarkerBatch.
const markerSize = protocol.BatchHeaderSize + 17

// room is what an answer can still take.
type room struct {
	bytes int
	empty bool // the answer has no batch yet
}

func (r room) fits(n int) bool { return r.empty || n <= r.bytes }

// take counts a batch of n bytes, if it fits.
func (r *room) take(n int) bool {
	if !r.fits(n) {
		return false
	}
	r.bytes -= n
	r.empty = false
	return true
}

// roomFor returns the room of the partition whose turn it is.
func (f *fetch) roomFor(p *fetchPart) room {
	return room{min(f.room.bytes, int(p.maxBytes)), f.room.empty}
}

// count enters a partition's answer. The broker has counted an ordinary partition against the stored batches before it, so
// its records may have to wait for the next request.
func (f *fetch) count(p *fetchPart) {
	n := 0
	for _, piece := range p.answer.Records {
		n += len(piece)
	}
	if n > 0 && (!f.roomFor(p).fits(n) || !f.room.take(n)) {
		p.answer.Records = nil
		p.answer.Aborted = nil
	}
}

// stopAt ends a pick before its i-th batch, so that the next request reads that one again. With partly, the client gets
// what is restored of it.
func (out *pick) stopAt(i int, partly bool) {
	out.next = out.batches[i].at.P
	out.chain = out.batches[i].chain
	out.full = true
	if partly {
		i++
	}
	out.batches = out.batches[:i]
}
