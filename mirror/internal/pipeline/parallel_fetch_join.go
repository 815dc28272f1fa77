package pipeline

import (
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ranges"
)

// join combines the small responses for consecutive offset ranges of a partition: it appends the records that directly follow q to q's
// response. The pipeline merges small batches only within one response. Without join, each small response would need its own Produce
// request. Transactional batches don't need this, because they are buffered until their markers arrive, and are merged then.
func (r *rangeReader) join(q *rangeRequest) {
	run := []*rangeRequest{q}
	size := q.Size
	for last := q; len(q.response.AbortedTransactions) == 0; {
		next := r.requests[r.plan.After(last.Range)]
		if next == nil || size+next.Size > chunks.MergeMax {
			break // No fetched range follows, or the next range would not fit into one merged batch.
		}
		if len(next.response.AbortedTransactions) > 0 {
			break // Only the records are joined, so the next range's list of aborted transactions would be lost.
		}
		if !ranges.Adjoins(last.wholeBatches(), next.wholeBatches()) {
			// The next range begins in a different leader epoch than the last range ends in, so it may come from a diverged log (M33).
			break
		}
		run = append(run, next)
		size += next.Size
		last = next
	}
	if len(run) == 1 {
		return
	}
	buf := r.memory().getNoWait(r.f.ws.Source.Pool, size)
	records := append(buf.Empty(), q.wholeBatches()...)
	for _, next := range run[1:] {
		records = append(records, next.wholeBatches()...)
		r.forget(next)
	}
	q.buf.Release()
	q.buf = buf
	q.response.RecordBatches = records
}

// wholeBatches returns the response's records, without an incomplete last batch.
func (q *rangeRequest) wholeBatches() []byte { return q.response.RecordBatches[:q.Size] }
