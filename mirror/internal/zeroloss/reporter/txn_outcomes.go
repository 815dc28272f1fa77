package reporter

import (
	"context"
	"maps"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// Transactions is what the mirror needs from the fronts' part of zero_loss.transactions. Fronts record each transaction's outcome in the
// zero-loss journal, a topic on the destination. Through this interface, the mirror finds out whether they do so now, and makes the
// outcomes final at a failover. Only Seal may block.
type Transactions interface {
	// Decides reports whether fronts might be recording the outcomes of transactions now. If so, these outcomes decide which transactions a
	// failover keeps.
	Decides() bool
	// Seal makes the recorded outcomes final, so that later entries about transactions are ignored. It does nothing without
	// zero_loss.transactions. seq is the sequence number of the switch that fails over.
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

// releaseEnded lets the mirror write each ended transaction to the destination's log, but only once its outcome is recorded on the
// destination. A failover keeps or drops transactions according to these recorded outcomes. Without the wait, one partition could show a
// transaction that a failover drops from another. releaseEnded runs until ctx ends.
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

// recordAndRelease lets the mirror write the transactions in w to the destination's log, and removes them from w. Each transaction's
// outcome must first be in the zero-loss journal. Usually a front has written it already.
//
// Otherwise recordAndRelease writes to the journal up to twice. The first write records the missing outcomes, and makes this instance read
// the journal to its end. If a transaction has no entry even then, no front has recorded it, and there is no outcome to wait for. The read
// may also bring in further entries without an outcome, and the second write records those outcomes.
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

// releaseDecided lets the mirror write to the destination's log those transactions in w that need not wait for a recorded outcome, and
// removes them from w. For the others, it returns the entries that the caller must append to the zero-loss journal, and whether appending
// can help. The caller sets fresh if it has read the journal to its end since the transactions' markers were fetched.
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
				// The transaction may be written to the log in two cases. Either its outcome is recorded or no front has recorded the
				// transaction at all (ok), or fronts record no transactions now. The second case doesn't apply once a failover has made the
				// recorded outcomes final (Sealed).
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

// pendingWait limits how long the mirror waits before it copies a group's offsets, if a transaction that commits them has no recorded
// outcome yet. The outcome normally arrives much sooner, unless the front that forwarded the EndTxn has died.
const pendingWait = 500 * time.Millisecond

// PendingGroups returns those of the given groups whose offsets must not be copied now. Their offsets may come from a transaction without a
// recorded outcome, whose records a failover would drop. The caller must already have read the groups' offsets from the source.
func (r *Reporter) PendingGroups(ctx context.Context, read []string) (pending map[string]bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	// Find the end of the zero-loss journal, by writing an empty record to it. Fronts record each EndTxn there before they forward it. So
	// every transaction whose offsets the caller has read has an entry before this position.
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

// Committed returns the consumer offsets that fronts have recorded for committed transactions. A failover must raise the groups to these
// offsets. The result is empty unless zero_loss was protecting transactions when the failover began.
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
