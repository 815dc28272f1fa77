package virtual

import (
	"math"

	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// This file keeps a Fetch response within the client's size limits. The broker applies those limits too, but the proxy can make the
// response larger in three ways:
//   - It undoes the mirror's re-encoding of a batch, which can make the batch many times larger.
//   - It adds transaction markers that move the consumer past holes.
//   - It may fetch the partitions in two requests, and merge the responses.
//
// The proxy follows the broker's rule (KIP-74): partitions are served in order, and only the response's first batch may exceed a limit.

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

// leastBatchLimit is the size up to which no batch is split. It is the Java producer's default batch.size.
const leastBatchLimit = 16 << 10

// batchLimit returns the size above which the client gets a merged batch in parts.
//
// Some libraries fail at a response that is larger than their limit for a Fetch, and librdkafka also at a zstd batch that decompresses to
// more. Such a client may have read the source's small batches well.
func (f *fetch) batchLimit() int {
	if string(f.x.Header().ClientID) == clientid.Main {
		return math.MaxInt // A mirror takes any batch, and must get it whole to resume at the batch's end.
	}
	// Compression can make a part a little larger.
	return max(int(f.q.MaxBytes-f.q.MaxBytes/64), leastBatchLimit)
}

// mustSplit reports whether a mirrored batch is above the client's limit, and may have been merged. A stamp doesn't tell whether it was.
func (p *fetchPart) mustSplit(b protocol.Batch) bool {
	if b.NumRecords() <= 1 || len(b) > 2*protocol.MaxMergedBytes {
		return false // The source has this batch too.
	}
	plain := b.DeclaredPlainSize()
	return max(len(b), plain) > p.batchLimit && plain <= protocol.MaxMergedPlainBytes
}

// budgetFor returns the budget for the next partition in the response, which is limited by both the request's and the partition's maximum.
func (f *fetch) budgetFor(p *fetchPart) byteBudget {
	return byteBudget{min(f.budget.bytes, int(p.maxBytes)), f.budget.empty}
}

// chargeBudget subtracts a partition's records from the bytes left in the response. If the records don't fit, it drops them, and the client
// fetches them again. That can happen even to a partition that is not mirrored, because the proxy may have enlarged the batches of earlier
// partitions.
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

// stopAt ends the list of batches for the client before the i-th batch, so that the next request reads that batch again. If partly is set,
// the batch has been decoded only in part, and the client still gets that part.
func (out *batchSelection) stopAt(i int, partly bool) {
	out.next = out.batches[i].at.P
	out.prevEnd = out.batches[i].prevEnd
	out.full = true
	if partly {
		i++
	}
	out.batches = out.batches[:i]
}
