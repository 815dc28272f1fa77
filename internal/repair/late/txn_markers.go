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

// A range is read up to the high watermark, and its markers say what is committed. A read_committed consumer would stop
// at the first open transaction, where it has half of those that overlap with it, and nothing that is committed later.

// survey is what a first read of a range has found.
type survey struct {
	there   writeback.Log
	here    writeback.Log      // nil if the destination lacks the partition
	markers map[int64][]marker // by producer id, in order
	retries writeback.Retries
	decided int64 // no late record below this offset waits for its marker
}

type marker struct {
	offset int64
	commit bool
}

// has reports whether a batch's offsets are missing here. The fork is the offset from which the source's log differs from the copy. Below
// it, the copy lacks only the transactions that were open at the failover, which has left them out.
func (g *Range) has(b protocol.Batch) bool {
	return b.NextOffset() > g.fork || g.leftOut(b)
}

func (g *Range) leftOut(b protocol.Batch) bool {
	return b.IsTransactional() && slices.ContainsFunc(g.open, func(t epoch.Txn) bool {
		return t.Producer == b.ProducerID() && t.First < b.NextOffset()
	})
}

// records calls f for a batch's records that lie in the range and were not written back.
func (g *Range) records(b protocol.Batch, commit int64, written *writeback.Written, f func(r writeback.Record, fresh bool) error) error {
	leftOut := g.leftOut(b)
	return writeback.Records(b, commit, func(r writeback.Record) error {
		if r.Offset < g.From {
			return nil // The batch begins before the range, and this record is no part of it.
		}
		if r.Offset < g.fork && !leftOut {
			return nil // The record was mirrored before the failover, so it is not late.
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

// batches reads the range. A batch of a later leader epoch has replaced those that were there when the range was placed.
// After a failback it is a copy of this cluster's own records.
func (g *Range) batches(ctx context.Context, f func(protocol.Batch) error) error {
	return g.found.there.Batches(ctx, g.From, g.To, func(b protocol.Batch) error {
		if g.leaderEpoch >= 0 && b.PartitionLeaderEpoch() > g.leaderEpoch {
			return errChanged
		}
		return f(b)
	})
}

// survey reads the range for its markers and its producers. It sets Undecided.
func (g *Range) survey(ctx context.Context, there writeback.Log, written *writeback.Written) error {
	g.found = &survey{there: there, markers: map[int64][]marker{}, decided: g.To}
	type open struct{ first, offsets int64 }
	waiting := map[int64]open{}
	err := g.batches(ctx, func(b protocol.Batch) error {
		switch id := b.ProducerID(); {
		case b.IsControl():
			g.found.markers[id] = append(g.found.markers[id], marker{b.BaseOffset(), b.IsCommitMarker()})
			delete(waiting, id)
		case !g.has(b) || id < 0:
		case b.IsTransactional():
			o, ok := waiting[id]
			if !ok {
				o.first = b.BaseOffset()
			}
			o.offsets += max(b.NextOffset()-max(b.BaseOffset(), g.fork), 0)
			waiting[id] = o
		default:
			return g.records(b, 0, written, func(r writeback.Record, fresh bool) error {
				if fresh {
					g.found.retries.Want(r)
				}
				return nil
			})
		}
		return nil
	})
	for _, o := range waiting {
		g.found.decided = min(g.found.decided, o.first)
		g.Undecided += o.offsets
	}
	return err
}

// standing says whether a committed record of a range is still late.
type standing uint8

const (
	missing   standing = iota
	sentAgain          // by its producer, to this cluster
	settled            // by an earlier append or import
)

// each calls f for the committed records of a range that has been surveyed, in order.
func (g *Range) each(ctx context.Context, written *writeback.Written, f func(writeback.Record, standing) error) error {
	if g.found == nil {
		return nil
	}
	return g.batches(ctx, func(b protocol.Batch) error {
		if b.IsControl() || !g.has(b) {
			return nil
		}
		var commit int64
		if b.IsTransactional() {
			all := g.found.markers[b.ProducerID()]
			i := sort.Search(len(all), func(i int) bool { return all[i].offset > b.BaseOffset() })
			if i == len(all) || !all[i].commit {
				return nil
			}
			commit = all[i].offset
		}
		return g.records(b, commit, written, func(r writeback.Record, fresh bool) error {
			switch {
			case !fresh:
				return f(r, settled)
			case len(g.found.retries.Find(r)) > 0:
				return f(r, sentAgain)
			}
			return f(r, missing)
		})
	})
}

// survey prepares a range for reading. here is the destination's metadata.
func (s *Source) survey(ctx context.Context, c clients, here kadm.Metadata, g *Range) error {
	if g.From >= g.To {
		return nil
	}
	if err := g.survey(ctx, writeback.LogOf(c.source, g.Topic, g.Partition), writeback.NewWritten(s.View)); err != nil {
		return fmt.Errorf("read the source: %w", err)
	}
	if _, exists := here.Topics[g.Topic].Partitions[g.Partition]; !exists {
		return nil
	}
	g.found.here = writeback.LogOf(c.destination, g.Topic, g.Partition)
	return s.searchRetries(ctx, g)
}

// searchRetries looks for a surveyed range's records on the destination, which must have the partition.
func (s *Source) searchRetries(ctx context.Context, g *Range) error {
	var l *epoch.Log
	if p := s.View.Partition(g.Topic, g.Partition); p != nil && p.Record != nil {
		l = &p.Record.Log
	}
	err := g.found.retries.Search(ctx, g.found.here, l)
	if err != nil {
		return fmt.Errorf("look here for records that were sent again: %w", err)
	}
	return nil
}
