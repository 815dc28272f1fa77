package reporter

import (
	"context"
	"maps"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// Transactions is what a reporter must know to protect those. Only Seal may block.
type Transactions interface {
	// Decides reports whether fronts may be recording transactions in the journal.
	Decides() bool
	// Seal ends the decisions for the failover in a state of the switch, if the journal makes any.
	Seal(ctx context.Context, seq int64) error
}

// Decides implements [engine.TxnJournal].
func (r *Reporter) Decides() bool { return r.o.Transactions.Decides() }

// Seal implements [engine.TxnJournal].
func (r *Reporter) Seal(ctx context.Context, seq int64) error { return r.o.Transactions.Seal(ctx, seq) }

// Ended implements [engine.TxnJournal].
func (r *Reporter) Ended(k partkey.Key) {
	r.mu.Lock()
	r.ended[k] = true
	r.mu.Unlock()
	r.endedWake.Wake()
}

// Keeps implements [engine.TxnJournal].
func (r *Reporter) Keeps(k partkey.Key) func(zeroloss.Run, int64) bool {
	var trusted bool
	r.o.Journal.Read(func(s *zeroloss.State) { trusted = s.Trusted })
	if !trusted {
		return nil
	}
	return func(run zeroloss.Run, end int64) (keeps bool) {
		r.o.Journal.Read(func(s *zeroloss.State) { keeps = s.Index().Keeps(k, run, end) })
		return keeps
	}
}

// waiting are the transactions that have their markers and are not released, by partition.
type waiting map[partkey.Key][]zeroloss.Run

// releaseEnded lets transactions into the destination's logs once the journal has their outcome, until ctx ends. The journal is the topic
// in which fronts record the transactions under zero_loss, so that a failover keeps each in all its partitions or in none.
func (r *Reporter) releaseEnded(ctx context.Context) {
	var left waiting
	for ctx.Err() == nil {
		pause := time.Hour
		if len(left) > 0 {
			pause = againAfter
		}
		backoff.SleepOrWake(ctx, pause, r.endedWake)
		r.mu.Lock()
		keys := r.ended
		r.ended = map[partkey.Key]bool{}
		r.mu.Unlock()
		for k := range left {
			keys[k] = true
		}
		left = waiting{}
		for k := range keys {
			if p := r.engine.Partition(k.Topic, k.Partition); p != nil {
				left[k] = p.Ended()
			}
		}
		r.settle(ctx, left)
	}
}

// settle removes from w what it has released. A front has mostly written the outcome already. Otherwise one write tells it, or
// shows that the transaction has no intent. A second one is for an intent that had not been read before.
func (r *Reporter) settle(ctx context.Context, w waiting) {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	for writes := 0; ; writes++ {
		entries, useful := r.release(w, writes > 0)
		if !useful || writes == 2 {
			return
		}
		if err := r.o.Journal.Append(ctx, entries...); err != nil {
			r.o.Logger.Debug("the journal has not taken the outcomes of transactions", "err", err)
			backoff.Sleep(ctx, againAfter)
			return
		}
	}
}

// release returns what the journal has to be told about the rest, and whether a write could release more.
func (r *Reporter) release(w waiting, fresh bool) (entries []zeroloss.Entry, useful bool) {
	free := waiting{}
	decides := r.Decides()
	r.o.Journal.Read(func(s *zeroloss.State) {
		index := s.Index()
		told := map[zeroloss.Identity]bool{}
		for k, runs := range w {
			w[k] = nil
			for _, run := range runs {
				ok, step := index.Release(k, run, fresh)
				// ok means that the journal has the outcome, or is known to lack the transaction. While fronts record no transactions
				// (decides is false), there is no outcome to wait for. But once a failover has closed the journal to new outcomes (Sealed),
				// only those that it has may count.
				if ok || (!decides && s.Sealed == 0) {
					free[k] = append(free[k], run)
					continue
				}
				w[k] = append(w[k], run)
				useful = useful || step == nil || s.Sealed == 0
				if step != nil && !told[run.Identity] {
					entries = append(entries, zeroloss.Entry{Step: step})
					told[run.Identity] = true
				}
			}
		}
	})
	maps.DeleteFunc(w, func(_ partkey.Key, runs []zeroloss.Run) bool { return len(runs) == 0 })
	for k, runs := range free {
		if p := r.engine.Partition(k.Topic, k.Partition); p != nil {
			p.Release(runs)
		}
	}
	return entries, useful
}

// pendingWait is how long the groups' sync waits for outcomes. A commit needs much less, unless its front has died.
const pendingWait = 500 * time.Millisecond

// PendingGroups returns the groups whose offsets, as they were read from the source before the call, may come from a transaction
// that a failover would leave out.
func (r *Reporter) PendingGroups(ctx context.Context, read []string) (pending map[string]bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	at, err := r.o.Journal.Write(ctx) // each such transaction has its intent before this position
	if err == nil {
		err = r.o.Journal.Await(ctx, func(s *zeroloss.State) bool { return s.At >= at })
	}
	if err != nil {
		return nil, err
	}
	ctx, cancel = context.WithTimeout(ctx, pendingWait)
	defer cancel()
	err = r.o.Journal.Await(ctx, func(s *zeroloss.State) bool {
		all := s.PendingGroups(at)
		pending = map[string]bool{}
		for _, name := range read {
			if all[name] {
				pending[name] = true
			}
		}
		return len(pending) == 0 || s.Sealed > 0
	})
	if pending == nil {
		return nil, err
	}
	return pending, nil
}

// Committed returns the offsets that a failover must give the groups.
func (r *Reporter) Committed() (offsets []zeroloss.Offset) {
	r.o.Journal.Read(func(s *zeroloss.State) {
		for _, list := range s.Groups {
			if s.Trusted {
				offsets = append(offsets, list...)
			}
		}
	})
	return offsets
}
