package failover

import (
	"context"
	"errors"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completenote"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// NoteProducers makes the ledger entry, or note, by which the source's producers are recognised after a partition's failover, or stop.
// It returns nil if none is to be stored. b is the partition's state that is about to be written as STOPPED, and end is the first
// source offset that is not here.
type NoteProducers func(ctx context.Context, k partkey.Key, t *producers.Table, b epoch.Book, end int64) (*ledger.Note, error)

// ProducerNotes returns the function for a mirror, which need not be configured here.
func (co *Coordinator) ProducerNotes(mirror string) NoteProducers {
	txns := &sourceTxns{s: co.mirror(mirror)}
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
			return nil, nil // such an entry is never overwritten, and must not hold up a failover
		}
		stop := co.withSaved(k, t, end).Stop(producers.HomeOf(b.Self.Cluster), end)
		if was := view.FailoverProducers(next); was != nil && was.End == end && t.Next() == 0 {
			return nil, nil // the owner before this one got as far as the note
		}
		stop.Lineage = next.Lineage
		stop.Generation = b.Log.LastGen
		txns.describe(ctx, stop, fencedBy(view, mirror, k))
		return stopNote(next.Key(), stop), nil
	}
}

// fencedBy returns the attempt whose fence has halted the source for a stop that is due, or 0.
func fencedBy(view *ledger.View, mirror string, k partkey.Key) int64 {
	if e := view.Partition(k.Topic, k.Partition); view.FailoverDue(e) {
		if d := completenote.Of(view, mirror, e.Command.At); d != nil && !d.Lost() {
			return view.ClientLocation(mirror).Attempt
		}
	}
	return 0
}

// stopNote returns a note with as many of the newest producers as fit.
func stopNote(key string, stop *producers.Stop) *ledger.Note {
	for {
		if n := ledger.ProducersNote.New(key, *stop); len(n.Value) <= ledger.MaxNoteBytes || len(stop.Producers) == 0 {
			return n
		}
		stop.Producers.Keep(len(stop.Producers) * 3 / 4)
	}
}

// A stop must not wait long for a source that is gone: the coordinators get
// coordinatorWait to answer, and after a failure they are left alone for
// coordinatorPause.
const (
	coordinatorWait  = 2 * time.Second
	coordinatorPause = 30 * time.Second
)

// sourceTxns asks the source's transaction coordinators, once for all partitions
// that stop together.
type sourceTxns struct {
	s *Mirror

	turn  turn.Turn // guards the fields below, also while they are asked
	good  time.Time // found serves the stops up to this time
	fence int64     // it also serves all those behind this attempt's fence, unless that is 0
	found map[int64]*producers.Coordinator
}

func (c *sourceTxns) describe(ctx context.Context, stop *producers.Stop, fence int64) {
	for id, p := range stop.Producers {
		if c.s != nil && p.InTransactions() {
			p.Coordinator = c.since(ctx, stop.At, fence)[id]
		}
	}
}

// since returns the source's transactions by producer id, for a partition that has stopped at a time. fence numbers the attempt of
// a switch that makes the source's clients wait, and is 0 without one.
func (c *sourceTxns) since(ctx context.Context, at time.Time, fence int64) map[int64]*producers.Coordinator {
	if c.turn.Take(ctx) != nil {
		return nil
	}
	defer c.turn.End()
	// Asking for each partition would delay the failover. The last result serves all partitions that have stopped by c.good.
	// It also serves all of one attempt of a switch, because the clients can't change their transactions while they wait.
	sameFence := fence != 0 && fence == c.fence
	if !at.After(c.good) || sameFence {
		return c.found
	}
	c.good = time.Now()
	c.fence = fence
	c.found = map[int64]*producers.Coordinator{}
	ctx, cancel := context.WithTimeout(ctx, coordinatorWait)
	defer cancel()
	all, err := c.s.admin.DescribeTransactions(ctx)
	if err != nil {
		c.good = c.good.Add(coordinatorPause)
		c.fence = 0
		c.s.log.Info("the source did not describe its transactions: a commit that is sent again is judged by the mirrored markers alone",
			"err", err)
		return c.found
	}
	for _, t := range all {
		if t.Err == nil {
			c.found[t.ProducerID] = &producers.Coordinator{
				TransactionalID: t.TxnID, TimeoutMillis: t.TimeoutMillis, StartMillis: t.StartTimestamp,
				Committed: t.State == "CompleteCommit" || t.State == "PrepareCommit",
			}
		}
	}
	return c.found
}

// expireProducers saves and expires the notes about producers until ctx ends.
func (co *Coordinator) expireProducers(ctx context.Context) {
	tick := time.NewTicker(time.Hour)
	defer tick.Stop()
	look := time.NewTicker(time.Second)
	defer look.Stop()
	for {
		select {
		case <-ctx.Done():
			co.saver.look(true)
			co.saver.save(ctx)
			return
		case <-look.C:
			co.saver.look(false)
			co.saver.save(ctx)
		case now := <-tick.C:
			if err := co.Expire(ctx, now); err != nil && ctx.Err() == nil {
				co.Logger.Warn("old notes about producers stay in the ledger for another hour", "err", err)
			}
		}
	}
}

// Expire removes what the notes say about producers that are older than their retention.
func (co *Coordinator) Expire(ctx context.Context, now time.Time) error {
	return errors.Join(co.expireStops(ctx, now), co.expireSaved(ctx, now))
}

// expireStops takes the producers out of the notes that are older than their
// retention, and deletes the notes of partitions that are gone.
func (co *Coordinator) expireStops(ctx context.Context, now time.Time) error {
	for _, n := range ledger.ProducersNote.All(co.View) {
		k, err := ledger.ParseKey([]byte(n.ID))
		if err != nil || !co.Owned.Has(k.LedgerPartition()) {
			continue
		}
		stop, unread := ledger.ProducersNote.Read(n)
		switch p := co.View.Partition(k.Topic, k.Partition); {
		case unread != nil || now.Sub(stop.At) < producers.Retention:
		case p == nil:
			err = co.Writer.PutNotes(ctx, n.Tombstone())
		case p.Record == nil:
			// The ledger has no state of the partition, so another failover of it may be under way.
		case p.Record.State == epoch.StateStopping || p.Pending():
			// The partition is STOPPING or has yet to obey a command. It may be about to write a new note, which must not be overwritten.
		case co.View.Note(n.Subject, n.ID) != n:
			// The note has changed since it was listed, and a new stop's note must not be overwritten.
		case len(stop.Producers) > 0:
			stop.Producers = nil
			err = co.Writer.PutNotes(ctx, ledger.ProducersNote.New(n.ID, *stop))
		}
		if err != nil {
			return err
		}
	}
	return nil
}
