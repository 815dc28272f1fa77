package ledger

import (
	"context"
	"errors"
	"fmt"
	"sync"
)

// Commands and general-purpose entries (notes) need no transaction, so one Produce request can carry them for many partitions of the ledger
// topic. A broker then replicates them in one round instead of fifty. This matters because, during a switch, clients wait for several such
// writes in a row.

// maxProduceBytes limits the size of a Produce request for several ledger partitions.
const maxProduceBytes = 8 * maxTxnBytes

// entriesByPartition collects entries that are about to be written to the ledger topic, grouped by the partition that each entry goes to.
type entriesByPartition [Partitions][]entry

func (b *entriesByPartition) add(n int32, e entry) { b[n] = append(b[n], e) }

// writeAllWithoutTxn is like writeWithoutTxn for many ledger partitions. If some ledger partitions fail, their errors are joined, and the
// other entries are still stored.
func (w *Writer) writeAllWithoutTxn(ctx context.Context, by *entriesByPartition) (ends [Partitions]int64, _ error) {
	var errs [Partitions]error
	var wg sync.WaitGroup
	alone := func(n int32) { wg.Go(func() { ends[n], errs[n] = w.writeWithoutTxn(ctx, n, by[n]...) }) }
	for _, some := range w.groupByLeader(by) {
		if len(some) == 1 {
			alone(some[0])
			continue
		}
		wg.Go(func() {
			batches := map[int32][]byte{}
			for _, n := range some {
				batches[n] = encodeBatch(-1, -1, -1, false, by[n])
			}
			// The error can be ignored, because each failed partition is retried by itself below.
			responses, _ := w.sendProduce(ctx, some[0], nil, batches)
			for _, n := range some {
				if a, ok := responses[n]; ok && a.ErrorCode == 0 {
					ends[n] = a.BaseOffset + int64(len(by[n]))
				} else {
					w.forgetLeader(n)
					alone(n)
				}
			}
		})
	}
	wg.Wait()
	return ends, errors.Join(errs[:]...)
}

// groupByLeader decides which ledger partitions can be written with one Produce request, because they have the same leader. It returns one
// group for each request, and omits partitions with nothing to write. A partition gets a request of its own if its leader is unknown, or if
// its entries need more than one batch.
func (w *Writer) groupByLeader(by *entriesByPartition) (groups [][]int32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	type request struct{ at, size int }
	open := map[*brokerPool]*request{}
	for n := range int32(Partitions) {
		size := 0
		for i := range by[n] {
			size += by[n][i].size()
		}
		switch leader := w.leaders[n]; {
		case size == 0:
		case leader == nil || size > maxTxnBytes:
			groups = append(groups, []int32{n})
		case open[leader] == nil || open[leader].size+size > maxProduceBytes:
			open[leader] = &request{len(groups), size}
			groups = append(groups, []int32{n})
		default:
			r := open[leader]
			groups[r.at] = append(groups[r.at], n)
			r.size += size
		}
	}
	return groups
}

// writeOneWithoutTxn writes one entry to its ledger partition without a transaction.
func (w *Writer) writeOneWithoutTxn(ctx context.Context, e entry) error {
	k, err := ParseKey([]byte(e.key))
	if err != nil {
		return err
	}
	_, err = w.writeWithoutTxn(ctx, k.LedgerPartition(), e)
	return err
}

// writeWithoutTxn writes entries to ledger partition n without a transaction, in as few batches as possible. It returns the offset after
// the last entry.
func (w *Writer) writeWithoutTxn(ctx context.Context, n int32, es ...entry) (end int64, _ error) {
	for len(es) > 0 {
		some := 1
		size := es[0].size()
		for some < len(es) && size+es[some].size() <= maxTxnBytes {
			size += es[some].size()
			some++
		}
		b := batch{bytes: encodeBatch(-1, -1, -1, false, es[:some])}
		base, err := w.produce(ctx, n, b)
		if err != nil {
			return 0, fmt.Errorf("ledger entries (%d, the first is %q): %w", len(es), es[0].key, err)
		}
		es, end = es[some:], base+int64(some)
	}
	return end, nil
}
