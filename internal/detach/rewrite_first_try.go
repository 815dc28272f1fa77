package detach

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A rewrite switches retention and compaction off, but anybody may switch them on again, and managers of topics such
// as Strimzi's do. The cleaner then drops old records in favour of their hidden copies (H1). So a copy is compared
// with what the partition showed before the first try, and not with what it shows now.

// firstNote holds what a partition showed before the first try of a rewrite.
var firstNote = ledger.Declare[firstTry]("rewrite-first", ledger.PerPartition, "0b84c99")

// firstTry describes a partition before anything was appended to it, and the tries since.
type firstTry struct {
	End   int64 `json:"end"` // the virtual end; the tally covers the records below it
	Tally tally `json:"tally"`
	// Copies holds the physical offset at which each try began, oldest first.
	Copies []int64 `json:"copies"`
	// Keep says that the operator has accepted a copy that differs, so the old log must stay.
	Keep bool `json:"keep,omitempty"`
}

// tally stands for a sequence of records with their offsets, leader epochs and timestamps.
type tally struct {
	Records int64  `json:"records"` // -1 if they are unknown
	Sum     string `json:"sum"`
}

// firstTry returns the partition's note, or nil before the first try.
func (l *log) firstTry() (*firstTry, error) { return firstNote.Get(l.s.view, l.Key()) }

// forgetTries deletes the notes of a topic's earlier rewrite.
func (s *Session) forgetTries(ctx context.Context, topic string) error {
	for _, p := range s.partitionsOf(topic) {
		if p.Record != nil && firstNote.Find(s.view, p.Record.Key()) != nil {
			if err := s.putNote(ctx, topic, firstNote.Tombstone(p.Record.Key())); err != nil {
				return err
			}
		}
	}
	return nil
}

// choose finds the records that the next copy must have. They are the old log's if that is as it was. Otherwise the
// earlier copies make up for what the brokers have removed from it. unheld says that the configs were found set back.
func (c *copier) choose(ctx context.Context, first *firstTry, found *survey, unheld bool) (err error) {
	if first == nil {
		first = &firstTry{End: c.Log.NativeEnd(c.end)}
		if open := c.Log.Open().PStart; unheld && found.differsFrom(open) { // an earlier release has tried, and has noted nothing
			first.Tally.Records = -1
			first.Copies = []int64{open}
		}
	}
	c.first = first
	c.expected, _, err = c.digest(ctx, nil, first.End, nil)
	if err != nil {
		return err
	}
	if len(first.Copies) == 0 {
		first.Tally = c.expected
	}
	if c.expected != first.Tally {
		c.earlier = first.Copies
		c.expected, _, err = c.digest(ctx, c.earlier, first.End, nil)
		if err != nil {
			return err
		}
	}
	first.Keep = c.expected != first.Tally
	if first.Keep && !c.s.o.AsIs {
		return c.changed()
	}
	first.Copies = append(slices.Clone(first.Copies), c.end)
	return c.s.putNote(ctx, c.Topic, firstNote.New(c.Key(), *first))
}

func (c *copier) changed() error {
	was := "an unknown number"
	if n := c.first.Tally.Records; n >= 0 {
		was = fmt.Sprint(n)
	}
	return problem.Errorf("%s no longer has the records that it had before the first try (%s now, %s then), because something has switched "+
		"its retention or compaction on again; Strimzi's Topic Operator does so unless the KafkaTopic is paused. "+
		"The rewrite has deleted nothing here. "+
		"%s goes on with the records that are left, and keeps the old log",
		c, plural.Of(int(c.expected.Records), "record"), was, problem.Run("detach --as-is --topic", c.Topic))
}

// eachShown gets a live batch, and the first virtual offset that counts. shown is nil for markers and aborted batches.
type eachShown func(b batch, shown protocol.Batch, from int64) error

// digest reads everything that a read_committed client of the proxy gets, and passes it to f, which may be nil. It
// returns the tallies of the records below a virtual offset, and of all.
//
// It first reads the hidden copies that begin at the given physical offsets. Each holds the start of the log, so the
// newest goes first, and each further one and then the log itself go on where the one before has ended.
func (l *log) digest(ctx context.Context, copies []int64, below int64, f eachShown) (early, all tally, err error) {
	sum := sha256.New()
	recoder := protocol.NewRecoder(protocol.DefaultMaxOut)
	var head []byte
	var next int64
	size := func(b []byte) int64 {
		if b == nil {
			return -1
		}
		return int64(len(b))
	}
	now := func() tally { return tally{all.Records, hex.EncodeToString(sum.Sum(nil))} }
	take := func(in *log, b batch) error {
		from, err := in.firstKept(b, recoder)
		from = max(from, next)
		var shown protocol.Batch
		if err == nil && !b.aborted && !b.IsControl() {
			shown, err = b.shown(recoder)
		}
		if err == nil && shown != nil {
			err = recoder.Records(shown, func(r protocol.RecordView) bool {
				v := b.V + int64(r.OffsetDelta)
				if v < from {
					return true
				}
				if v >= below && early.Sum == "" {
					early = now()
				}
				head = head[:0]
				for _, n := range [...]int64{v, int64(b.Epoch), shown.Timestamp(r), size(r.Key), size(r.Value), int64(len(r.Headers))} {
					head = binary.AppendVarint(head, n)
				}
				for _, part := range [...][]byte{head, r.Key, r.Value, r.Headers} {
					sum.Write(part)
				}
				all.Records++
				return true
			})
		}
		if err != nil || f == nil {
			return err
		}
		return f(b, shown, from)
	}
	end := l.end
	for _, start := range slices.Backward(copies) {
		part := *l
		part.start = max(l.start, start)
		if err := part.each(ctx, end, true, func(b batch) error {
			if b.verdict != epoch.Late || b.VEnd <= next {
				return nil
			}
			err := take(&part, b)
			next = b.VEnd
			return err
		}); err != nil {
			return early, all, err
		}
		end = start
	}
	err = l.each(ctx, l.end, true, func(b batch) error {
		if !b.live() {
			return nil
		}
		return take(l, b)
	})
	all = now()
	if early.Sum == "" {
		early = all
	}
	return early, all, err
}
