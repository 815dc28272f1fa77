package detach

import (
	"context"
	"fmt"
	"math"

	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Row is a row of the table that translates the offsets from before a detach to the brokers' offsets. It covers the old offsets From to To,
// both included. A consumer at an old offset through Lockstep gets the same next record as a consumer at Translate(offset) at the brokers.
type Row struct {
	From, To int64
	New      int64
	Step     int64 // Step is 1, or 0 if the old offsets are a hole. All offsets of a hole translate to the next record's offset.
}

// Translate converts an offset that clients saw before the detach to the brokers' offset. The offset must lie between r.From and r.To.
func (r Row) Translate(old int64) int64 { return r.New + r.Step*(old-r.From) }

// tableBuilder builds a partition's translation table for a detach. The table maps each offset that clients saw through Lockstep to the
// brokers' offset. The builder is given a log's batches in order, and emits rows that cover every offset from 0 on. It keeps only one row
// in memory.
type tableBuilder struct {
	*log
	recoder *protocol.Recoder
	emit    func(Row) error
	row     Row // the current row, which is not emitted yet
}

func (l *log) newTableBuilder(emit func(Row) error) *tableBuilder {
	return &tableBuilder{log: l, recoder: protocol.NewRecoder(protocol.DefaultMaxOut), emit: emit, row: Row{To: -1}}
}

// addBatch adds a batch to the table that maps clients' offsets to the brokers' offsets. It returns how many of the batch's offsets still
// exist at the brokers, but lie below the log start offset that clients see.
func (t *tableBuilder) addBatch(b batch) (below int64, err error) {
	if !b.visible() || b.P >= t.Log.Open().PStart {
		return 0, nil
	}
	runs, err := translate.OffsetRuns(t.recoder, b.Batch, b.Placed, b.flags)
	for _, r := range runs {
		gone := min(max(t.start-r.P, 0), r.N)
		skip := min(max(t.Log.Start-r.V, gone), r.N)
		below += skip - gone
		if skip < r.N && err == nil {
			err = t.addRow(Row{From: r.V + skip, To: r.V + r.N - 1, New: r.P + skip, Step: 1})
		}
	}
	return below, err
}

func (t *tableBuilder) addRow(r Row) error {
	next := t.row.To + 1
	if next > 0 {
		if r.From == next && r.Step == t.row.Step && r.New == t.row.Translate(next) {
			t.row.To = r.To
			return nil
		}
		if err := t.emit(t.row); err != nil {
			return err
		}
	}
	t.row = r
	if r.From > next {
		return t.emit(Row{From: next, To: r.From - 1, New: r.New})
	}
	return nil
}

// finish completes the table that maps clients' offsets to the brokers' offsets, and emits its last rows. The final row covers the part of
// the log to which clients now write. That row has no upper limit, because producers may still write.
func (t *tableBuilder) finish() error {
	p := max(t.Log.Open().PStart, t.start)
	open := Row{From: t.Log.NativeEnd(p), To: math.MaxInt64, New: p, Step: 1}
	if d := t.s.view.Detachment(t.Topic); d.InJump(t.Partition, &t.Log, t.Log.Open().VStart-1) {
		// The detach has skipped a range of clients' offsets, so that they caught up with the brokers' offsets. The log's former end offset
		// maps to the first offset after the skipped range. Every offset above the former end maps to itself.
		end := d.JumpStarts[t.Partition]
		if err := t.addRow(Row{From: end, To: end, New: p}); err != nil {
			return err
		}
		open.From = max(end+1, t.start)
		open.New = open.From
	}
	if err := t.addRow(open); err != nil {
		return err
	}
	return t.emit(t.row)
}

func (l *log) table(ctx context.Context, f func(Row) error) error {
	t := l.newTableBuilder(f)
	if err := l.each(ctx, l.Log.Open().PStart, false, func(b batch) error { _, err := t.addBatch(b); return err }); err != nil {
		return err
	}
	return t.finish()
}

// Table calls f with each row of a detached partition's offset translation table, in order.
func (s *Session) Table(ctx context.Context, topic string, partition int32, f func(Row) error) error {
	l, err := s.openDetached(ctx, topic, partition)
	if err != nil {
		return err
	}
	return l.table(ctx, f)
}

// Translate converts one offset of a detached partition. old is the offset as clients saw it through Lockstep before the detach, and the
// result is the brokers' offset.
func (s *Session) Translate(ctx context.Context, topic string, partition int32, old int64) (at int64, err error) {
	l, err := s.openDetached(ctx, topic, partition)
	if err != nil {
		return 0, err
	}
	if end := l.Log.NativeEnd(l.end); old < 0 || old > end {
		return 0, fmt.Errorf("%s has no old offset %d: its old offsets end at %d", l, old, end)
	}
	err = l.table(ctx, func(r Row) error {
		if r.From <= old && old <= r.To {
			at = r.Translate(old)
		}
		return nil
	})
	return at, err
}

// openDetached opens a partition of a detached topic. It refuses a topic that is not detached, because a rewrite may still change that
// topic's offsets at the brokers.
func (s *Session) openDetached(ctx context.Context, topic string, partition int32) (*log, error) {
	if s.view.Detachment(topic).Step != ledger.Detached {
		return nil, problem.Errorf("topic %s is not detached, so its new offsets are not final: run %s first",
			topic, problem.Run("detach --topic", topic))
	}
	return s.open(ctx, topic, partition)
}
