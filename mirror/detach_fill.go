package mirror

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/detach/fill"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
)

// SameOffsets holds the settings of the option same_offsets. With that option, a mirror fills each new partition up to the source's
// offsets, so that the topic can later be detached with its offsets unchanged.
type SameOffsets struct {
	// Room is how many offsets a partition is filled beyond the source's offsets. The copy stores nothing for a hole, so each hole lets the
	// broker's offsets fall behind the source's. Room is the reserve that makes up for this. It applies to topics that have holes already
	// or that match RoomFor.
	Room    int64
	RoomFor *TopicFilter // may be nil
	// Anew allows Lockstep to copy a small partition again when its first holes arise and no Room was reserved for them. The copy is
	// incomplete meanwhile, so nobody may read it or rely on it as a standby.
	Anew bool
}

// fillOptions returns the options that a mirror's engine needs for its fills. s is nil for the engine that runs the partitions of removed
// mirrors. That engine only deletes the empty records of earlier fills.
func (m *Manager) fillOptions(s *runningMirror) *engine.FillOptions {
	o := &engine.FillOptions{View: m.opts.View, Writer: m.opts.Writer, Dest: m.clients}
	if s != nil && s.o.SameOffsets != nil {
		o.Source = s.client
		o.Room = s.o.SameOffsets.Room
		o.RoomFor = s.o.SameOffsets.RoomFor.rules()
		o.MayRecopy = s.o.SameOffsets.Anew
	}
	return o
}

// fillerSweeper deletes the empty records of a fill again when a broker's crash has brought them back. Lockstep hides these records, but
// clients that use the brokers directly after a detach would see them.
type fillerSweeper struct {
	s *runningMirror
	// swept holds, for each partition, the log start offset at which the log was last found not to begin with a fill's empty records. The
	// log is checked again only when its start changes.
	swept map[partkey.Key]int64
}

// sweep deletes the empty records of a fill again, if a broker's crash has undone their deletion. It handles the partitions that this
// instance owns. starts are the destination's log starts.
func (x *fillerSweeper) sweep(ctx context.Context, parts map[partkey.Key]*ledger.Partition, starts ask.ListedOffsets) (failed error) {
	ctx, cancel := context.WithTimeout(ctx, retentionEvery)
	defer cancel()
	m := x.s.m
	swept := map[partkey.Key]int64{}
	mine := m.owned.Mine()
	for k, e := range parts {
		note := m.opts.View.Fill(k.Topic, k.Partition)
		start := starts.Of(k.Topic, k.Partition).Offset
		if note == nil || start < 0 || !mine[e.LedgerPartition] {
			continue
		}
		var err error
		if start < e.Log.Spans[0].PStart {
			if was, ok := x.swept[k]; !ok || was != start {
				start, err = fill.Partition{Client: m.client, Topic: k.Topic, Partition: k.Partition}.DeleteLeadingFiller(ctx)
			}
			if err == nil {
				swept[k] = start
			}
		}
		next := *note
		switch {
		case errors.Is(err, kerr.PolicyViolation):
			next.Reached = ledger.FillerAwaitsDeletion
		case err == nil && note.Reached == ledger.FillerAwaitsDeletion:
			next.Reached = note.Target
		}
		if next != *note {
			err = m.opts.Writer.PutNotes(ctx, ledger.FillNote.New(e.Record.Key(), next))
			x.s.topics.RequestSync()
		}
		if err != nil {
			failed = fmt.Errorf("%s: %w", k, err)
		}
	}
	x.swept = swept
	return failed
}
