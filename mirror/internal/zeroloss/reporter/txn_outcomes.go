package reporter

import (
	"context"
	"maps"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// Transactions is the interface through which a [Reporter] learns whether zero_loss protects transactions, and freezes their recorded
// outcomes at a failover. Only Seal may block.
type Transactions interface {
	// Decides reports whether fronts may be recording transactions in the journal.
	Decides() bool
	// Seal makes the journal ignore later entries about transactions, if it records transactions at all. seq is the failover's switch
	// sequence number.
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
func (r *Reporter) Keeps(k partkey.Key) func(zeroloss.LoggedTxn, int64) bool {
	var protected bool
	r.o.Journal.Read(func(s *zeroloss.State) { protected = s.ProtectedAtSeal })
	if !protected {
		return nil
	}
	return func(txn zeroloss.LoggedTxn, end int64) (keeps bool) {
		r.o.Journal.Read(func(s *zeroloss.State) { keeps = s.Index().Keeps(k, txn, end) })
		return keeps
	}
}

// unreleasedTxns lists, by partition, the transactions whose markers the mirror has fetched, but whose records it may not write to the
// destination's log yet. They wait until the zero-loss journal has their outcomes.
type unreleasedTxns map[partkey.Key][]zeroloss.LoggedTxn

// releaseEnded lets the mirror write ended transactions to the destination's logs, once the zero-loss journal has their outcomes. So a
// failover can keep each transaction in all of its partitions or in none. releaseEnded runs until ctx ends.
func (r *Reporter) releaseEnded(ctx context.Context) {
	var left unreleasedTxns
	for ctx.Err() == nil {
		pause := time.Hour
		if len(left) > 0 {
			pause = retryPause
		}
		backoff.SleepOrWake(ctx, pause, r.endedWake)
		r.mu.Lock()
		keys := r.ended
		r.ended = map[partkey.Key]bool{}
		r.mu.Unlock()
		for k := range left {
			keys[k] = true
		}
		left = unreleasedTxns{}
		for k := range keys {
			if p := r.engine.Partition(k.Topic, k.Partition); p != nil {
				left[k] = p.Ended()
			}
		}
		r.recordAndRelease(ctx, left)
	}
}

// recordAndRelease releases the transactions in w whose outcomes are in the journal, and removes them from w. Usually a front has written
// the outcome already.
//
// Otherwise recordAndRelease writes to the journal up to twice. The first write records the missing outcomes. It also makes this instance
// read the journal to its end, so a transaction that still has no entry can be released. That read may bring in further entries without an
// outcome, and the second write records those outcomes.
func (r *Reporter) recordAndRelease(ctx context.Context, w unreleasedTxns) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for writes := 0; ; writes++ {
		entries, useful := r.releaseDecided(w, writes > 0)
		if !useful || writes == 2 {
			return
		}
		if err := r.o.Journal.Append(ctx, entries...); err != nil {
			r.o.Logger.Debug("the journal has not taken the outcomes of transactions", "err", err)
			backoff.Sleep(ctx, retryPause)
			return
		}
	}
}

// releaseDecided releases the transactions in w that need not wait, and removes them from w. It returns the journal entries with the
// outcomes of the remaining transactions, and whether a write to the journal could release more. fresh says that the journal has been read
// to its end since the transactions' markers were fetched.
func (r *Reporter) releaseDecided(w unreleasedTxns, fresh bool) (entries []zeroloss.Entry, useful bool) {
	free := unreleasedTxns{}
	decides := r.Decides()
	r.o.Journal.Read(func(s *zeroloss.State) {
		index := s.Index()
		recorded := map[zeroloss.Identity]bool{}
		for k, txns := range w {
			w[k] = nil
			for _, txn := range txns {
				ok, step := index.Release(k, txn, fresh)
				// ok means that the journal has the outcome, or is known to have no entry for the transaction. While fronts don't record
				// transactions, there is no outcome to wait for. But once a failover has sealed the journal against new outcomes, only the
				// outcomes that it already has may be used.
				if ok || (!decides && s.Sealed == 0) {
					free[k] = append(free[k], txn)
					continue
				}
				w[k] = append(w[k], txn)
				useful = useful || step == nil || s.Sealed == 0
				if step != nil && !recorded[txn.Identity] {
					entries = append(entries, zeroloss.Entry{Step: step})
					recorded[txn.Identity] = true
				}
			}
		}
	})
	maps.DeleteFunc(w, func(_ partkey.Key, txns []zeroloss.LoggedTxn) bool { return len(txns) == 0 })
	for k, txns := range free {
		if p := r.engine.Partition(k.Topic, k.Partition); p != nil {
			p.Release(txns)
		}
	}
	return entries, useful
}

// pendingWait is how long the copying of the groups' offsets waits for the outcomes of transactions. A commit takes much less time, unless
// its front has died.
const pendingWait = 500 * time.Millisecond

// PendingGroups returns the groups whose offsets may come from a transaction that a failover would leave out. It considers only the groups
// in read, whose offsets the caller must already have read from the source.
func (r *Reporter) PendingGroups(ctx context.Context, read []string) (pending map[string]bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	// An empty write finds the journal's end. The EndTxn of every such transaction was announced before this position.
	at, err := r.o.Journal.Write(ctx)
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

// Committed returns the offsets that transactions have committed, and that a failover must give the groups. It returns none unless
// transactions were protected when the journal was sealed.
func (r *Reporter) Committed() (offsets []zeroloss.GroupOffset) {
	r.o.Journal.Read(func(s *zeroloss.State) {
		for _, list := range s.Groups {
			if s.ProtectedAtSeal {
				offsets = append(offsets, list...)
			}
		}
	})
	return offsets
}
