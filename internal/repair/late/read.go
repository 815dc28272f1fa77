// Package late reads the records that a source has and a failed-over cluster lacks, and appends them here: those that
// the stop left behind, and those written to the source afterwards, also to partitions and topics that are new there.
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

// patience is how long a cluster may take to answer.
const patience = 30 * time.Second

// Range is the stretch of a source partition in which late records wait.
type Range struct {
	Topic     string
	Partition int32
	// Err says why the partition can't be read. The range is empty then.
	Err error
	// Deleted reports that the source no longer has the topic. The range is empty then.
	Deleted bool
	// Gained reports that the partition was never mirrored, so all its records are late.
	Gained bool

	From, To int64 // To is the source's high watermark
	// Undecided offsets belong to transactions that are open on the source.
	Undecided int64
	// Gone offsets were removed from the source before anybody took them.
	Gone int64
	// Appended records are here already.
	Appended int64
	// SentAgain records are here too, because their producers have repeated them. They are counted while they are read.
	SentAgain int64
	// FailedBack reports that the source mirrors from here. The range is empty then.
	FailedBack bool

	fork int64       // below it, only records of the transactions that were left out are late
	open []epoch.Txn // those transactions
	// leaderEpoch is the source's when the range was placed, or -1 if it has none.
	leaderEpoch int32
	// here is the record that must stay STOPPED during an append. It is nil for a topic that the ledger doesn't know.
	here *ledger.PartitionState
	// done reads the note that says how far the records have been appended, and progress returns a new one.
	done       func() (latenote.Appended, error)
	progress   func(next, records int64) *ledger.Note
	partitions int     // of the source's topic
	found      *survey // nil if the range is empty
	refused    bool    // nothing may be written to the partition
}

// Source reads late records from one mirror's source.
type Source struct {
	Mirror              string
	Client, Destination []kgo.Opt
	Self                string       // the destination's cluster id
	View                *ledger.View // the destination's ledger
	// Mirrors reports whether the mirror's configuration selects a topic.
	Mirrors func(topic string, internal bool) bool
	// Topic and Partition report what the operator has selected.
	Topic     func(name string) bool
	Partition func(n int32) bool
}

// SourceLedger reads a source's ledger to its end. It returns nil if the source has none.
func SourceLedger(ctx context.Context, source []kgo.Opt) (v *ledger.View, _ error) {
	ctx, cancel := transit.WithTimeout(ctx, patience)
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

// Read calls each for the late records of the selected partitions, in order, and done after each partition that it has
// finished. A record is valid only during the call. Read returns the ranges that have an error.
func (s *Source) Read(ctx context.Context, each func(writeback.Record) error, done func(Range)) (bad []Range, _ error) {
	c, err := s.connect()
	if err != nil {
		return nil, err
	}
	defer c.close()
	return s.walk(ctx, c, func(g *Range) error {
		err := g.each(ctx, writeback.NewWritten(s.View), func(r writeback.Record, is standing) error {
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
		kgo.KeepControlRecords(), // the range may end in a marker
	)...)
	if err != nil {
		return err
	}
	defer cl.Close()
	for next := from; next < to; {
		limit, cancel := transit.WithTimeout(ctx, patience, cl)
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
