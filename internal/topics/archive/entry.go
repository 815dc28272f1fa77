package archive

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/protocol"
)

// entryFormat is the version of an archive's records.
const entryFormat = 1

// Entry is one record of an archive. It holds consecutive batches of the deleted topic's partition with the same number.
//
// A writer continues after the archive's last entry, and repeats a write whose outcome is unknown. So entries can overlap, but no batch is
// ever missing before a later one.
type Entry struct {
	Format int `json:"v"`
	// Next is the offset after the last batch.
	Next int64 `json:"next"`
	// Batches is the record's value. The batches have the offsets and leader epochs that clients saw.
	Batches []byte `json:"-"`
}

// Add appends a batch to the entry.
func (e *Entry) Add(b protocol.Batch) {
	e.Batches = append(e.Batches, b...)
	e.Next = b.NextOffset()
}

// Key returns the key of the entry's record.
func (e *Entry) Key() []byte { return fmt.Appendf(nil, `{"v":%d,"next":%d}`, entryFormat, e.Next) }

// eachEntry calls f for the entries at the offsets [from, to) of an archive's partition. An entry is valid only during the call.
func (l partitionLog) eachEntry(ctx context.Context, from, to int64, f func(Entry) error) error {
	return l.eachBatch(ctx, from, to, func(b protocol.Batch) error {
		var failed error
		err := protocol.Records(b, func(r protocol.RecordView) bool {
			e := Entry{Batches: r.Value}
			if json.Unmarshal(r.Key, &e) != nil || e.Format != entryFormat {
				failed = fmt.Errorf("%s: this release can't read the record at offset %d", l, b.BaseOffset())
			} else {
				failed = f(e)
			}
			return failed == nil
		})
		if err != nil {
			return fmt.Errorf("%s: %w", l, err)
		}
		return failed
	})
}

// End returns the deleted topic's offset up to which a partition has been archived.
func (a Archive) End(ctx context.Context, cl *kgo.Client, partition int32) (next int64, _ error) {
	l := partitionLog{cl: cl, topic: a.Name(), partition: partition}
	start, end, err := l.bounds(ctx)
	if err != nil {
		return 0, err
	}
	err = l.eachEntry(ctx, max(start, end-1), end, func(e Entry) error {
		next = e.Next
		return nil
	})
	return next, err
}

// EachBatch calls f once for each archived batch of a partition, in order. A batch is valid only during the call.
func (a Archive) EachBatch(ctx context.Context, cl *kgo.Client, partition int32, f func(protocol.Batch) error) error {
	l := partitionLog{cl: cl, topic: a.Name(), partition: partition}
	start, end, err := l.bounds(ctx)
	if err != nil {
		return err
	}
	if start > 0 {
		return fmt.Errorf("%s: the brokers have deleted its first records", l)
	}
	once := newOnce(0, f)
	return l.eachEntry(ctx, start, end, func(e Entry) error {
		for rest := e.Batches; len(rest) > 0; {
			b, after, err := protocol.NextBatch(rest)
			if err != nil {
				return fmt.Errorf("%s: %w", l, err)
			}
			if err := once.pass(b); err != nil {
				return err
			}
			rest = after
		}
		return nil
	})
}
