package late

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// The former source's diverged records are read up to the high watermark, and the transaction markers show which records are committed. A
// read_committed consumer would not do, because it stops at the first open transaction. It would miss all later committed records, even the
// second half of a committed transaction that began before the open one.

// rangeScan is the result of the first pass over a range of diverged records: the transaction markers in the range, and the records that
// producers have sent again. The second pass uses it to decide which records to append.
type rangeScan struct {
	source      writeback.Log
	destination writeback.Log         // nil if the destination lacks the partition
	markers     map[int64][]txnMarker // by producer id, in order
	retries     writeback.Retries
	// decidedBelow is the offset at which the first open transaction with diverged records begins, or the end of the range.
	decidedBelow int64
}

// txnMarker is the offset and the outcome of a transaction marker on the source. It shows whether the producer's preceding diverged records
// are committed.
type txnMarker struct {
	offset int64
	commit bool
}

// includes reports whether a batch of the source has offsets that the copy lacks. The copy lacks everything from divergeOffset on. Below
// divergeOffset, it lacks only the transactions that were open at the failover.
func (g *Range) includes(b protocol.Batch) bool {
	return b.NextOffset() > g.divergeOffset || g.openAtFailover(b)
}

func (g *Range) openAtFailover(b protocol.Batch) bool {
	return b.IsTransactional() && slices.ContainsFunc(g.openTxns, func(t epoch.Txn) bool {
		return t.Producer == b.ProducerID() && t.First < b.NextOffset()
	})
}

// records calls f for each diverged record of a batch. fresh is true if the record has not been written back yet.
func (g *Range) records(b protocol.Batch, commit int64, written *writeback.Written, f func(r writeback.Record, fresh bool) error) error {
	wasOpen := g.openAtFailover(b)
	return writeback.Records(b, commit, func(r writeback.Record) error {
		if r.Offset < g.From {
			return nil // The batch begins before the range, and this record lies outside the range.
		}
		if r.Offset < g.divergeOffset && !wasOpen {
			return nil // The record was mirrored before the failover, so it has not diverged.
		}
		r.Topic = g.Topic
		r.Partition = g.Partition
		has, err := written.Has(r.Record)
		if err != nil {
			return err
		}
		return f(r, !has)
	})
}

var errChanged = errors.New("the source's log got a new leader epoch while it was read, by an election or a failback: run the command again")

// batches calls f for each of the source's batches between g.From and g.To. It fails at a batch whose leader epoch is later than the
// source's epoch at the time when these offsets were read. Such a batch was written since, so it has replaced the original records. After a
// failback, it would even be a copy of the destination's own records.
func (g *Range) batches(ctx context.Context, f func(protocol.Batch) error) error {
	return g.scan.source.Batches(ctx, g.From, g.To, func(b protocol.Batch) error {
		if g.leaderEpoch >= 0 && b.PartitionLeaderEpoch() > g.leaderEpoch {
			return errChanged
		}
		return f(b)
	})
}

// scanSource reads a partition's diverged records from the source, to collect their transaction markers. It also collects the records of
// idempotent producers, which these producers may have sent again to the destination. It counts the offsets of open transactions in
// g.Undecided.
func (g *Range) scanSource(ctx context.Context, source writeback.Log, written *writeback.Written) error {
	g.scan = &rangeScan{source: source, markers: map[int64][]txnMarker{}, decidedBelow: g.To}
	type open struct{ first, offsets int64 }
	waiting := map[int64]open{}
	err := g.batches(ctx, func(b protocol.Batch) error {
		switch id := b.ProducerID(); {
		case b.IsControl():
			g.scan.markers[id] = append(g.scan.markers[id], txnMarker{b.BaseOffset(), b.IsCommitMarker()})
			delete(waiting, id)
		case !g.includes(b) || id < 0:
		case b.IsTransactional():
			o, ok := waiting[id]
			if !ok {
				o.first = b.BaseOffset()
			}
			o.offsets += max(b.NextOffset()-max(b.BaseOffset(), g.divergeOffset), 0)
			waiting[id] = o
		default:
			return g.records(b, 0, written, func(r writeback.Record, fresh bool) error {
				if fresh {
					g.scan.retries.Want(r)
				}
				return nil
			})
		}
		return nil
	})
	for _, o := range waiting {
		g.scan.decidedBelow = min(g.scan.decidedBelow, o.first)
		g.Undecided += o.offsets
	}
	return err
}

// recordStatus says whether a diverged record still has to be appended to the destination, or why the destination already has it.
type recordStatus uint8

const (
	missing   recordStatus = iota
	sentAgain              // the record's producer has sent it again, to the destination
	// An earlier `lockstep late append` or `lockstep diverged import` has written the record, or has found that the destination has it.
	writtenBack
)

// each calls f for each committed record of the range, in order. The range must have been prepared with prepareRange.
func (g *Range) each(ctx context.Context, written *writeback.Written, f func(writeback.Record, recordStatus) error) error {
	if g.scan == nil {
		return nil
	}
	return g.batches(ctx, func(b protocol.Batch) error {
		if b.IsControl() || !g.includes(b) {
			return nil
		}
		var commit int64
		if b.IsTransactional() {
			all := g.scan.markers[b.ProducerID()]
			i := sort.Search(len(all), func(i int) bool { return all[i].offset > b.BaseOffset() })
			if i == len(all) || !all[i].commit {
				return nil
			}
			commit = all[i].offset
		}
		return g.records(b, commit, written, func(r writeback.Record, fresh bool) error {
			switch {
			case !fresh:
				return f(r, writtenBack)
			case len(g.scan.retries.Find(r)) > 0:
				return f(r, sentAgain)
			}
			return f(r, missing)
		})
	})
}

// prepareRange collects what is needed to decide which of a partition's diverged records to append. It reads their transaction markers from
// the source. It then searches the destination for records that their producers have sent again, because appending those would duplicate
// them. destMeta is the destination's metadata.
func (s *Source) prepareRange(ctx context.Context, c clients, destMeta kadm.Metadata, g *Range) error {
	if g.From >= g.To {
		return nil
	}
	if err := g.scanSource(ctx, writeback.LogOf(c.source, g.Topic, g.Partition), writeback.NewWritten(s.View)); err != nil {
		return fmt.Errorf("read the source: %w", err)
	}
	if _, exists := destMeta.Topics[g.Topic].Partitions[g.Partition]; !exists {
		return nil
	}
	g.scan.destination = writeback.LogOf(c.destination, g.Topic, g.Partition)
	return s.searchRetries(ctx, g)
}

// searchRetries finds out which of a partition's diverged records their producers have sent again to the destination. scanSource must have
// been called for g, and the destination must have the partition.
func (s *Source) searchRetries(ctx context.Context, g *Range) error {
	var l *epoch.Log
	if p := s.View.Partition(g.Topic, g.Partition); p != nil && p.Record != nil {
		l = &p.Record.Log
	}
	err := g.scan.retries.Search(ctx, g.scan.destination, l)
	if err != nil {
		return fmt.Errorf("look here for records that were sent again: %w", err)
	}
	return nil
}
