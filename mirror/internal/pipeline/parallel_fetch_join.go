package pipeline

import (
	"github.com/lockstep-kafka/lockstep/mirror/internal/chunks"
	"github.com/lockstep-kafka/lockstep/mirror/internal/ranges"
)

// join appends to q the small responses that follow it without a gap or an overlap. Each holds one of the ranges of offsets that were
// fetched in parallel. Only batches of one response are merged, and each would otherwise take a round trip to the destination.
// Transactions need no joining, because they are merged from the buffer in which they await their markers.
func (r *reader) join(q *rangeRequest) {
	run := []*rangeRequest{q}
	size := q.Size
	for last := q; len(q.answer.AbortedTransactions) == 0; {
		next := r.requests[r.plan.After(last.Range)]
		if next == nil || size+next.Size > chunks.MergeMax {
			break // No fetched range follows, or it would not fit into one merged batch.
		}
		if len(next.answer.AbortedTransactions) > 0 {
			break // Only the records are joined, so its list of aborted transactions would be lost.
		}
		if !ranges.Adjoins(last.whole(), next.whole()) {
			break // It begins in another leader epoch than the last one ends in, so it may be of a log that has diverged (M33).
		}
		run = append(run, next)
		size += next.Size
		last = next
	}
	if len(run) == 1 {
		return
	}
	buf := r.memory().take(r.f.ws.Source.Pool, size)
	records := append(buf.Empty(), q.whole()...)
	for _, next := range run[1:] {
		records = append(records, next.whole()...)
		r.forget(next)
	}
	q.buf.Release()
	q.buf = buf
	q.answer.RecordBatches = records
}

// whole leaves out the batch that the broker has cut off.
func (q *rangeRequest) whole() []byte { return q.answer.RecordBatches[:q.Size] }
