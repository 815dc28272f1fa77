package reporter

import (
	"context"
	"errors"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
)

// dispatch gives each partition that has moved to the lane of its leader, so that a broker that hangs delays no other.
func (r *Reporter) dispatch(ctx context.Context, lanes *sync.WaitGroup) {
	r.mu.Lock()
	moved := r.moved
	r.moved = set{}
	r.mu.Unlock()
	by := map[string][]*engine.Partition{}
	for p := range moved {
		if _, reach, news := r.markOf(p); news {
			by[reach.Leader.Addr] = append(by[reach.Leader.Addr], p)
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for addr, parts := range by {
		if r.lanes[addr] == nil {
			r.lanes[addr] = set{}
			lanes.Go(func() { r.lane(ctx, addr) })
		}
		for _, p := range parts {
			r.lanes[addr][p] = struct{}{}
		}
	}
}

// markOf returns a partition's mark, which says how far it would survive the loss of the source. Fronts read the marks from the journal, a
// topic on the destination, and hold their clients' responses until then. news says that the mark is worth writing.
func (r *Reporter) markOf(p *engine.Partition) (m zeroloss.Mark, reach engine.SafeProgress, news bool) {
	reach, ok := p.Reach()
	k := p.Key()
	m = zeroloss.Mark{
		Topic:     k.Topic,
		Partition: k.Partition,
		Token:     reach.Token,
		Safe:      reach.Safe,
		Stable:    reach.Stable,
		Upto:      r.upto(k, reach),
	}
	was, _ := r.part(k)
	// An instance that takes a partition over writes a random token to the journal. Marks with another token are ignored, because
	// they come from an instance that has lost the partition.
	counts := ok && was.Token == m.Token
	// More records are safe, more transactions are complete, or the copy has caught up with a newer reading of the source's end.
	further := m.Safe > was.Safe || m.Stable > was.Stable || m.Upto > was.Upto
	return m, reach, counts && further
}

// lane writes marks until it has no partition left.
func (r *Reporter) lane(ctx context.Context, addr string) {
	for {
		r.mu.Lock()
		parts := r.lanes[addr]
		r.lanes[addr] = (set{})
		if len(parts) == 0 || ctx.Err() != nil {
			delete(r.lanes, addr)
			r.mu.Unlock()
			return
		}
		r.mu.Unlock()
		if again := r.write(ctx, addr, parts); len(again) > 0 {
			backoff.Sleep(ctx, sweepPause)
			for _, p := range again {
				r.Moved(p)
			}
		}
	}
}

// write asks the leader whether it still has the epoch under which the batches count, and then tells the journal (Z1). It
// returns the partitions that are worth another try at once.
func (r *Reporter) write(ctx context.Context, addr string, parts set) (again []*engine.Partition) {
	var asked []*engine.Partition
	var marks, proven []zeroloss.Mark
	var targets []conns.Target
	var ends []int64
	for p := range parts {
		switch m, reach, news := r.markOf(p); {
		case news && reach.Leader.Addr != addr:
			again = append(again, p)
		case news:
			asked = append(asked, p)
			marks = append(marks, m)
			targets = append(targets, reach.Leader.Target(m.Topic, m.Partition))
			ends = append(ends, reach.P)
		}
	}
	limit, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	unanswered := false
	for i, end := range r.engine.DestPool().HighWatermarks(limit, addr, targets) {
		if end.Err == nil && end.Offset >= ends[i] {
			proven = append(proven, marks[i])
		} else {
			r.engine.RefreshDest() // a new leader makes the partition recover, and move again
			_, refused := errors.AsType[*kerr.Error](end.Err)
			unanswered = end.Err != nil && !refused
		}
	}
	if len(proven) == 0 {
		if unanswered { // each sweep and each batch would otherwise dial a broker that is in trouble
			backoff.Sleep(ctx, againAfter)
		}
		return again
	}
	if _, err := r.o.Journal.Write(limit, zeroloss.Entry{Marks: proven}); err != nil {
		r.o.Logger.Debug("the journal has not taken what is safe", "err", err)
		backoff.Sleep(ctx, againAfter)
		return append(again, asked...)
	}
	return again
}
