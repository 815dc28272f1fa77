package ledger

import (
	"context"
	"errors"
	"fmt"
	"sync"
)

// Commands and notes need no transaction, so one Produce request can hold those of many ledger partitions. A broker then
// replicates them in one round instead of fifty, and the clients of a switch wait for several such writes in a row.

// spreadBytes bounds such a request.
const spreadBytes = 8 * groupBytes

// byPartition holds entries by their ledger partition.
type byPartition [Partitions][]entry

func (b *byPartition) add(n int32, e entry) { b[n] = append(b[n], e) }

// plainAll is plain for many ledger partitions. The error joins those of the partitions that failed, and the others'
// entries are stored.
func (w *Writer) plainAll(ctx context.Context, by *byPartition) (ends [Partitions]int64, _ error) {
	var errs [Partitions]error
	var wg sync.WaitGroup
	alone := func(n int32) { wg.Go(func() { ends[n], errs[n] = w.plain(ctx, n, by[n]...) }) }
	for _, some := range w.byLeader(by) {
		if len(some) == 1 {
			alone(some[0])
			continue
		}
		wg.Go(func() {
			batches := map[int32][]byte{}
			for _, n := range some {
				batches[n] = encodeBatch(-1, -1, -1, false, by[n])
			}
			answers, _ := w.send(ctx, some[0], nil, batches) // each partition meets the error again by itself
			for _, n := range some {
				if a, ok := answers[n]; ok && a.ErrorCode == 0 {
					ends[n] = a.BaseOffset + int64(len(by[n]))
				} else {
					w.forget(n)
					alone(n)
				}
			}
		})
	}
	wg.Wait()
	return ends, errors.Join(errs[:]...)
}

// byLeader groups the ledger partitions that have entries into requests. One whose leader is not known, or whose entries
// fill more than a batch, stays alone.
func (w *Writer) byLeader(by *byPartition) (groups [][]int32) {
	w.mu.Lock()
	defer w.mu.Unlock()
	type request struct{ at, size int }
	open := map[*broker]*request{}
	for n := range int32(Partitions) {
		size := 0
		for i := range by[n] {
			size += by[n][i].size()
		}
		switch leader := w.leaders[n]; {
		case size == 0:
		case leader == nil || size > groupBytes:
			groups = append(groups, []int32{n})
		case open[leader] == nil || open[leader].size+size > spreadBytes:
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

// named writes one entry outside transactions.
func (w *Writer) named(ctx context.Context, e entry) error {
	k, err := ParseKey([]byte(e.key))
	if err != nil {
		return err
	}
	_, err = w.plain(ctx, k.LedgerPartition(), e)
	return err
}

// plain writes entries to ledger partition n without a transaction, in as few batches as possible. It returns the
// offset behind the last one.
func (w *Writer) plain(ctx context.Context, n int32, es ...entry) (end int64, _ error) {
	for len(es) > 0 {
		some := 1
		size := es[0].size()
		for some < len(es) && size+es[some].size() <= groupBytes {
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
