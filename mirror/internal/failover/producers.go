package failover

import (
	"context"
	"errors"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completenote"
)

// ProducersNoteFunc is a function that builds the ledger entry with the state of the source's producers when a partition fails over. The
// proxy uses the entry to recognise producers that move to the destination.
//
// The function returns nil if no entry is to be stored. b is the partition's state that is about to be written as STOPPED, and end is the
// first source offset that was not mirrored.
type ProducersNoteFunc func(ctx context.Context, k partkey.Key, t *producers.Table, b epoch.Book, end int64) (*ledger.Note, error)

// ProducerNotes returns the [ProducersNoteFunc] for a mirror. The mirror need not be configured on this instance.
func (co *Coordinator) ProducerNotes(mirror string) ProducersNoteFunc {
	txns := &sourceTxnCache{s: co.mirror(mirror)}
	return func(ctx context.Context, k partkey.Key, t *producers.Table, b epoch.Book, end int64) (*ledger.Note, error) {
		view := co.View
		if !ledger.AllSupportMoves(view.Instances(), time.Now()) {
			co.Logger.Warn("an instance of an earlier version is running, so producers that move here are not recognised: restart them",
				"topic", k.Topic, "partition", k.Partition)
			return nil, nil
		}
		next := &ledger.PartitionState{Topic: k.Topic, Partition: k.Partition, Lineage: b.Self.Lineage, Log: *b.Log}
		if err := view.UnreadableEntries()[ledger.ProducersNote.Tombstone(next.Key()).Key()]; err != nil {
			co.Logger.Warn("producers that move here are not recognised: restart them",
				"topic", k.Topic, "partition", k.Partition, "err", err)
			return nil, nil // An unreadable ledger entry is never overwritten, and must not delay a failover.
		}
		state := co.withSaved(k, t, end).FailoverState(producers.TagOf(b.Self.Cluster), end)
		if was := view.FailoverProducers(next); was != nil && was.End == end && t.Next() == 0 {
			return nil, nil // The instance that mirrored the partition before has already stored the producers in the ledger.
		}
		state.Lineage = next.Lineage
		state.Generation = b.Log.LastGen
		txns.describe(ctx, state, fencingAttempt(view, mirror, k))
		return producersNote(next.Key(), state), nil
	}
}

// fencingAttempt returns the attempt number of the switch that is failing the partition over. It returns 0 unless all of these hold:
//   - The switch has already moved the clients.
//   - The partition has yet to fail over.
//   - The source was not declared lost, so the switch has made the source's clients wait.
func fencingAttempt(view *ledger.View, mirror string, k partkey.Key) int64 {
	if e := view.Partition(k.Topic, k.Partition); view.FailoverDue(e) {
		if d := completenote.Of(view, mirror, e.Command.At); d != nil && !d.Lost() {
			return view.ClientLocation(mirror).Attempt
		}
	}
	return 0
}

// producersNote returns a ledger note with as many of the newest producers as fit.
func producersNote(key string, state *producers.FailoverState) *ledger.Note {
	for {
		if n := ledger.ProducersNote.New(key, *state); len(n.Value) <= ledger.MaxNoteBytes || len(state.Producers) == 0 {
			return n
		}
		state.Producers.KeepNewest(len(state.Producers) * 3 / 4)
	}
}

// A failover must not wait long for a lost source. The source's transaction coordinators get coordinatorWait to respond, and after a
// failure they are not queried again for coordinatorPause.
const (
	coordinatorWait  = 2 * time.Second
	coordinatorPause = 30 * time.Second
)

// sourceTxnCache caches the state of the source's transactions, as its transaction coordinators describe them. It lets all partitions that
// fail over together share one query.
type sourceTxnCache struct {
	s *Mirror

	lock       ctxsync.Lock // guards the fields below, also during the query
	validUntil time.Time    // Partitions that failed over no later than validUntil may use the cached result.
	attempt    int64        // found is also valid for all failovers of this switch attempt, unless attempt is 0
	found      map[int64]*producers.CoordinatorState
}

func (c *sourceTxnCache) describe(ctx context.Context, state *producers.FailoverState, attempt int64) {
	for id, p := range state.Producers {
		if c.s != nil && p.IsTransactional() {
			p.Coordinator = c.get(ctx, state.At, attempt)[id]
		}
	}
}

// get returns the source's transactions by producer id, for a partition that failed over at the time at. attempt is the number of the
// switch attempt that makes the source's clients wait, or 0 if there is none.
func (c *sourceTxnCache) get(ctx context.Context, at time.Time, attempt int64) map[int64]*producers.CoordinatorState {
	if c.lock.Acquire(ctx) != nil {
		return nil
	}
	defer c.lock.Release()
	// A query for each partition would delay the failover. So the last result is reused if the partition failed over no later than
	// c.validUntil. It is also reused within one attempt of a switch, because clients can't change their transactions while they wait.
	sameAttempt := attempt != 0 && attempt == c.attempt
	if !at.After(c.validUntil) || sameAttempt {
		return c.found
	}
	c.validUntil = time.Now()
	c.attempt = attempt
	c.found = map[int64]*producers.CoordinatorState{}
	ctx, cancel := context.WithTimeout(ctx, coordinatorWait)
	defer cancel()
	all, err := c.s.admin.DescribeTransactions(ctx)
	if err != nil {
		c.validUntil = c.validUntil.Add(coordinatorPause)
		c.attempt = 0
		c.s.log.Info("the source did not describe its transactions: a commit that is sent again is judged by the mirrored markers alone",
			"err", err)
		return c.found
	}
	for _, t := range all {
		if t.Err == nil {
			c.found[t.ProducerID] = &producers.CoordinatorState{
				TransactionalID: t.TxnID, TimeoutMillis: t.TimeoutMillis, StartMillis: t.StartTimestamp,
				Committed: t.State == "CompleteCommit" || t.State == "PrepareCommit",
			}
		}
	}
	return c.found
}

// maintainProducerNotes saves and expires the ledger notes about the source's producers, until ctx ends.
func (co *Coordinator) maintainProducerNotes(ctx context.Context) {
	tick := time.NewTicker(time.Minute) // The first search comes early, because a process may not live for an hour.
	defer tick.Stop()
	saveTick := time.NewTicker(time.Second)
	defer saveTick.Stop()
	for {
		select {
		case <-ctx.Done():
			co.saver.collect(true)
			co.saver.save(ctx)
			return
		case <-saveTick.C:
			co.saver.collect(false)
			co.saver.save(ctx)
		case now := <-tick.C:
			tick.Reset(time.Hour)
			if err := co.Expire(ctx, now); err != nil && ctx.Err() == nil {
				co.Logger.Warn("old notes about producers stay in the ledger for another hour", "err", err)
			}
		}
	}
}

// Expire removes from the ledger the information about producers that is older than its retention.
func (co *Coordinator) Expire(ctx context.Context, now time.Time) error {
	return errors.Join(co.expireFailoverNotes(ctx, now), co.expireSaved(ctx, now))
}

// expireFailoverNotes handles the ledger entries in which failovers have stored the source's producers. Once an entry is older than its
// retention, its list of producers is emptied. If the partition is gone by then, the entry is deleted.
func (co *Coordinator) expireFailoverNotes(ctx context.Context, now time.Time) error {
	for _, n := range ledger.ProducersNote.All(co.View) {
		k, err := ledger.ParseKey([]byte(n.ID))
		if err != nil || !co.Owned.Has(k.LedgerPartition()) {
			continue
		}
		state, unread := ledger.ProducersNote.Read(n)
		switch p := co.View.Partition(k.Topic, k.Partition); {
		case unread != nil || now.Sub(state.At) < producers.Retention:
		case p == nil:
			err = co.Writer.PutNotes(ctx, n.Tombstone())
		case p.Record == nil:
			// The partition's state is missing or unreadable, so a new failover can't be ruled out. The entry is left alone, because such a
			// failover would store new producers in it.
		case p.Record.State == epoch.StateStopping || p.Pending():
			// The partition is STOPPING or has a pending command. It may be about to store new producers in the ledger, which must not be
			// overwritten.
		case co.View.Note(n.Subject, n.ID) != n:
			// The ledger entry has changed since it was listed. It may come from a new failover, and must not be overwritten.
		case len(state.Producers) > 0:
			state.Producers = nil
			err = co.Writer.PutNotes(ctx, ledger.ProducersNote.New(n.ID, *state))
		}
		if err != nil {
			return err
		}
	}
	return nil
}
