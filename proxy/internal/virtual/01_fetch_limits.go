package virtual

import "github.com/lockstep-kafka/lockstep/protocol"

// The broker applies a Fetch's size limits to the batches as it stores them. But the client may get more: batches in their source form can
// be many times larger, the proxy adds markers, and it may merge two responses. So the proxy applies the limits again, by the broker's rule
// (KIP-74): partitions are served in order, and only the response's first batch may exceed a limit.

// brokerFetchMax is the default of a broker's fetch.max.bytes. That limit protects a client that requests more bytes than it can handle.
const brokerFetchMax = 55 << 20

// markerSize is the size of a protocol.MarkerBatch.
const markerSize = protocol.BatchHeaderSize + 17

// byteBudget is the number of bytes of batches that still fit into a fetch response. It enforces the client's size limits, which only the
// response's first batch may exceed (KIP-74).
type byteBudget struct {
	bytes int
	empty bool // the response has no batch yet
}

func (r byteBudget) fits(n int) bool { return r.empty || n <= r.bytes }

// take subtracts a batch of n bytes from the budget if the batch fits, and reports whether it does.
func (r *byteBudget) take(n int) bool {
	if !r.fits(n) {
		return false
	}
	r.bytes -= n
	r.empty = false
	return true
}

// budgetFor returns the budget for the next partition in the response, which is limited by both the request's and the partition's maximum.
func (f *fetch) budgetFor(p *fetchPart) byteBudget {
	return byteBudget{min(f.budget.bytes, int(p.maxBytes)), f.budget.empty}
}

// chargeBudget subtracts a partition's records from the response's budget, or drops the records if they don't fit. Even an ordinary
// partition's records may have to wait for the next request, because the broker counted the preceding batches at their stored size.
func (f *fetch) chargeBudget(p *fetchPart) {
	n := 0
	for _, piece := range p.response.Records {
		n += len(piece)
	}
	if n > 0 && (!f.budgetFor(p).fits(n) || !f.budget.take(n)) {
		p.response.Records = nil
		p.response.Aborted = nil
	}
}

// stopAt ends the selection before its i-th batch, so that the next request reads that batch again. If partly is set, the client still gets
// the part of the batch that has been converted to its source form.
func (out *batchSelection) stopAt(i int, partly bool) {
	out.next = out.batches[i].at.P
	out.prevEnd = out.batches[i].prevEnd
	out.full = true
	if partly {
		i++
	}
	out.batches = out.batches[:i]
}
