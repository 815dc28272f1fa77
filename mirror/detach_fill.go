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

// SameOffsets prepares new topics for a detach that keeps their offsets.
type SameOffsets struct {
	// Room is how many holes a partition may get while it is mirrored, if its topic has some already or matches RoomFor.
	Room    int64
	RoomFor *TopicFilter // may be nil
	// Anew lets a small partition without room be copied again when it gets its first holes. Its copy is incomplete
	// meanwhile, so nobody may read it or rely on it as a standby.
	Anew bool
}

// fillOptions returns what the engine of a mirror needs for its fills. The keeper, whose s is nil, only deletes filler.
func (m *Manager) fillOptions(s *source) *engine.FillOptions {
	o := &engine.FillOptions{View: m.opts.View, Writer: m.opts.Writer, Dest: m.clients}
	if s != nil && s.o.SameOffsets != nil {
		o.Source = s.client
		o.Room = s.o.SameOffsets.Room
		o.RoomFor = s.o.SameOffsets.RoomFor.rules()
		o.MayRecopy = s.o.SameOffsets.Anew
	}
	return o
}

// sweeper deletes filler again that a broker's crash has brought back. Clients of the proxy never see it, but those of the
// brokers would after a detach.
type sweeper struct {
	s     *source
	swept map[partkey.Key]int64 // the log starts at which no filler lies, although they are below the first span
}

// round looks at this instance's partitions, given the destination's log starts.
func (x *sweeper) round(ctx context.Context, parts map[partkey.Key]*ledger.Partition, starts ask.Listed) (failed error) {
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
				start, err = fill.Partition{Client: m.client, Topic: k.Topic, Partition: k.Partition}.Sweep(ctx)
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
			x.s.topics.Soon()
		}
		if err != nil {
			failed = fmt.Errorf("%s: %w", k, err)
		}
	}
	x.swept = swept
	return failed
}
