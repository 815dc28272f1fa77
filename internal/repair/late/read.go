// Package late reads diverged records from the former source, and appends them to the cluster that was failed over to ("this cluster").
// Diverged records were not mirrored before the failover, or were written to the source afterwards. They include the records of partitions
// and topics that are new on the source.
package late

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
)

// responseTimeout is how long a cluster may take to respond.
const responseTimeout = 30 * time.Second

// Range is the range of offsets in which one partition of the former source has diverged records. It also holds the counts and the errors
// that `lockstep late` reports for the partition.
type Range struct {
	Topic     string
	Partition int32
	// Err says why the partition's diverged records can't be read or appended.
	Err error
	// Deleted reports that the source no longer has the topic. The range is empty then.
	Deleted bool
	// NeverMirrored reports that the partition was never mirrored, so all its records on the source have diverged.
	NeverMirrored bool

	From, To int64 // To is the source's high watermark
	// Undecided counts the offsets of transactions that are still open on the source.
	Undecided int64
	// Gone counts the offsets that the source deleted before their records were mirrored or appended.
	Gone int64
	// Appended counts the records that have already been appended to the destination.
	Appended int64
	// SentAgain counts the records that the destination already has, because their producers sent them again. The count grows while the
	// range is read.
	SentAgain int64
	// FailedBack reports that the source has failed back, and now copies the destination. The range is empty then.
	FailedBack bool

	// divergeOffset is the offset from which the source's log differs from the copy. Below it, the copy lacks only the transactions in
	// openTxns.
	divergeOffset int64
	openTxns      []epoch.Txn // the transactions that the failover left out because they were open
	// leaderEpoch is the source's leader epoch at the time when From and To were set, or -1 if the source reports none.
	leaderEpoch int32
	// state is the destination partition's state in the ledger. If the ledger lacks that partition, state is that of a failed-over
	// partition of the same topic. Records are appended only while the partition in state stays STOPPED. state is nil for a topic that is
	// not in the ledger.
	state *ledger.PartitionState
	// readProgress reads the ledger note that says how far the records have been appended. progressNote returns a new such note.
	readProgress func() (latenote.Appended, error)
	progressNote func(next, records int64) *ledger.Note
	partitions   int        // the number of partitions of the source's topic
	scan         *rangeScan // nil if the range is empty
	refused      bool       // no record may be written to the destination's partition
}

// Source gives access to the diverged records on one mirror's former source cluster. Its methods list the records, read them, or append
// them to the destination.
type Source struct {
	Mirror              string
	Client, Destination []kgo.Opt
	Self                string       // the destination's cluster id
	View                *ledger.View // the destination's ledger
	// Mirrors is a function that reports whether the mirror's configuration selects a topic.
	Mirrors func(topic string, internal bool) bool
	// Topic and Partition report whether the operator has selected a topic or a partition.
	Topic     func(name string) bool
	Partition func(n int32) bool
}

// SourceLedger reads a source's ledger to its end. It returns nil if the source has none.
func SourceLedger(ctx context.Context, source []kgo.Opt) (v *ledger.View, _ error) {
	ctx, cancel := transit.WithTimeout(ctx, responseTimeout)
	defer cancel()
	cl, err := kgo.NewClient(source...)
	if err != nil {
		return nil, err
	}
	defer cl.Close()
	name, err := ledger.Locate(ctx, cl)
	if err == nil && name != "" {
		v, err = ledger.ReadOnce(ctx, ledger.ViewOptions{Client: source, Logger: slog.New(slog.DiscardHandler)})
	}
	if err != nil {
		return nil, fmt.Errorf("read the source's ledger: %w", err)
	}
	return v, nil
}

// clients holds the Kafka clients for the source and the destination, while diverged records are read or appended.
type clients struct{ source, destination *kgo.Client }

func (s *Source) connect() (c clients, err error) {
	c.source, err = kgo.NewClient(s.Client...)
	if err != nil {
		return c, err
	}
	c.destination, err = kgo.NewClient(s.Destination...)
	if err != nil {
		c.source.Close()
	}
	return c, err
}

func (c clients) close() {
	c.source.Close()
	c.destination.Close()
}

// Read passes every diverged record of the selected partitions to the callback each, in order. It calls done after each finished partition.
// A record is valid only during the callback. Read returns the ranges that have an error.
func (s *Source) Read(ctx context.Context, each func(writeback.Record) error, done func(Range)) (bad []Range, _ error) {
	c, err := s.connect()
	if err != nil {
		return nil, err
	}
	defer c.close()
	return s.walk(ctx, c, func(g *Range) error {
		err := g.each(ctx, writeback.NewWritten(s.View), func(r writeback.Record, is recordStatus) error {
			if is == sentAgain {
				g.SentAgain++
			}
			if is != missing {
				return nil
			}
			return each(r)
		})
		if err == nil {
			done(*g)
		}
		return err
	})
}

// ReadCommitted calls f for the committed records of a source partition in [from, to), in order.
func ReadCommitted(ctx context.Context, source []kgo.Opt, topic string, partition int32, from, to int64, f func(*kgo.Record) error) error {
	if from >= to {
		return nil
	}
	cl, err := kgo.NewClient(append(slices.Clone(source),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {partition: kgo.NewOffset().At(from)}}),
		kgo.ConsumeResetOffset(kgo.NoResetOffset()), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.KeepControlRecords(), // the last offset of the range may be a transaction marker
	)...)
	if err != nil {
		return err
	}
	defer cl.Close()
	for next := from; next < to; {
		limit, cancel := transit.WithTimeout(ctx, responseTimeout, cl)
		got := cl.PollFetches(limit)
		cancel()
		if err := got.Err(); err != nil {
			return fmt.Errorf("read %s from the source at offset %d: %w", partkey.Of(topic, partition), next, err)
		}
		for r := range got.RecordsAll() {
			next = r.Offset + 1
			if r.Offset < to && !r.Attrs.IsControl() {
				if err := f(r); err != nil {
					return err
				}
			}
		}
	}
	return nil
}
