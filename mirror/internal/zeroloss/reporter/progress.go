package reporter

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
)

// dispatch queues a progress report for each partition whose copy has advanced. There is one queue for each leader on the destination,
// because that broker is queried before the report is written. Each queue has its own goroutine, so that a broker that hangs doesn't delay
// the others.
func (r *Reporter) dispatch(ctx context.Context, wg *sync.WaitGroup) {
	r.mu.Lock()
	moved := r.moved
	r.moved = partitionSet{}
	r.mu.Unlock()
	by := map[string][]*engine.Partition{}
	for p := range moved {
		if _, reach, isNew := r.progressOf(p); isNew {
			by[reach.Leader.Addr] = append(by[reach.Leader.Addr], p)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for addr, parts := range by {
		if r.queues[addr] == nil {
			r.queues[addr] = partitionSet{}
			wg.Go(func() { r.drainQueue(ctx, addr) })
		}
		for _, p := range parts {
			r.queues[addr][p] = struct{}{}
		}
	}
}

// progressOf returns a report for the fronts of how far a partition is copied. Fronts hold each response until such a report covers its
// records. The result isNew says that the report is worth writing: this instance still mirrors the partition, and the copy has advanced
// since the last report.
func (r *Reporter) progressOf(p *engine.Partition) (m zeroloss.Progress, reach engine.SafeProgress, isNew bool) {
	reach, ok := p.SafeProgress()
	k := p.Key()
	m = zeroloss.Progress{
		Topic:      k.Topic,
		Partition:  k.Partition,
		Token:      reach.Token,
		Safe:       reach.Safe,
		Stable:     reach.Stable,
		ComparedAt: r.comparedAt(k, reach),
	}
	was, _ := r.part(k)
	// An instance that takes a partition over writes a random token to the journal. Reports with another token are ignored, because they
	// come from an instance that no longer mirrors the partition.
	counts := ok && was.Token == m.Token
	r.mu.Lock()
	last := r.checked[p]
	r.mu.Unlock()
	repeats := last.Token == m.Token && !exceeds(m, last)
	inJournal := zeroloss.Progress{Safe: was.Safe, Stable: was.Stable, ComparedAt: was.ComparedAt}
	return m, reach, counts && exceeds(m, inJournal) && !repeats
}

// exceeds reports whether more records or transaction markers were copied since the earlier report, or the copy has caught up with the
// source again.
func exceeds(m, earlier zeroloss.Progress) bool {
	return m.Safe > earlier.Safe || m.Stable > earlier.Stable || m.ComparedAt > earlier.ComparedAt
}

// drainQueue checks the progress reports of the partitions in the queue of the broker at addr, until the queue is empty.
func (r *Reporter) drainQueue(ctx context.Context, addr string) {
	for {
		r.mu.Lock()
		parts := r.queues[addr]
		r.queues[addr] = (partitionSet{})
		if len(parts) == 0 || ctx.Err() != nil {
			delete(r.queues, addr)
			r.mu.Unlock()
			return
		}
		r.mu.Unlock()
		again := r.checkProgress(ctx, addr, parts)
		if len(again) > 0 {
			backoff.Sleep(ctx, sweepPause)
			for _, p := range again {
				r.Moved(p)
			}
		}
	}
}

// checkProgress passes the progress reports of the given partitions to writeProgress. It first checks with the destination's broker at addr
// that each partition's leader epoch has not changed since the copying began. After a change, the proxy hides the newly written batches
// from clients, so they must not be reported as copied (Z1). checkProgress returns the partitions that should be retried at once.
func (r *Reporter) checkProgress(ctx context.Context, addr string, parts partitionSet) (again []*engine.Partition) {
	var checked []*engine.Partition
	var reports []zeroloss.Progress
	var targets []conns.Target
	var ends []int64
	for p := range parts {
		switch m, reach, isNew := r.progressOf(p); {
		case isNew && reach.Leader.Addr != addr:
			again = append(again, p)
		case isNew:
			checked = append(checked, p)
			reports = append(reports, m)
			targets = append(targets, reach.Leader.Target(m.Topic, m.Partition))
			ends = append(ends, reach.P)
		}
	}
	limit, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	confirmed := map[*engine.Partition]zeroloss.Progress{}
	noResponse := false
	for i, end := range r.engine.DestPool().HighWatermarks(limit, addr, targets) {
		if end.Err == nil && end.Offset >= ends[i] {
			confirmed[checked[i]] = reports[i]
		} else {
			// If the leader has changed, the mirror finds out again where the copy ends, and then reports its progress anew.
			r.engine.RefreshDest()
			_, refused := errors.AsType[*kerr.Error](end.Err)
			if end.Err != nil && !refused {
				noResponse = true
			}
		}
	}
	if len(confirmed) == 0 {
		if noResponse {
			// Pause, or else each periodic check and each batch would open a new connection to a broker that is in trouble.
			backoff.Sleep(ctx, retryPause)
		}
		return again
	}
	r.mu.Lock()
	maps.Copy(r.unwritten, confirmed)
	maps.Copy(r.checked, confirmed)
	r.mu.Unlock()
	r.writeWake.Wake()
	return again
}

// writeProgress writes the checked reports to the journal, until ctx ends. The next checks run meanwhile. A report stays true however late
// it is written, because the journal ignores it after a takeover (Z2).
func (r *Reporter) writeProgress(ctx context.Context) {
	for ctxsync.Wait(ctx, r.writeWake) {
		r.mu.Lock()
		reports := r.unwritten
		r.unwritten = map[*engine.Partition]zeroloss.Progress{}
		r.mu.Unlock()
		if len(reports) == 0 {
			continue
		}
		limit, cancel := context.WithTimeout(ctx, requestTimeout)
		_, err := r.o.Journal.Write(limit, zeroloss.Entry{Progress: slices.Collect(maps.Values(reports))})
		cancel()
		if err == nil {
			continue
		}
		r.o.Logger.Debug("the journal has not taken what is safe", "err", err)
		backoff.Sleep(ctx, retryPause)
		for p := range reports {
			r.mu.Lock()
			delete(r.checked, p)
			r.mu.Unlock()
			r.Moved(p)
		}
	}
}
