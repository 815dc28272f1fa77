package destlog

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/conns"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// IsAborted reports whether the destination lists a producer's transaction as aborted. first is the broker's offset at which the
// transaction begins.
func (d *Reader) IsAborted(ctx context.Context, c conns.Broker, dst conns.Leader, ph Ends, producer, first int64) (bool, error) {
	if first < 0 {
		return false, nil
	}
	_, aborted, err := d.ReadCommitted(ctx, c, dst, max(first, ph.Start))
	return slices.ContainsFunc(aborted, func(a kmsg.FetchResponseTopicPartitionAbortedTransaction) bool {
		return a.ProducerID == producer && a.FirstOffset == first
	}), err
}

// longestTxn limits how far back in time the search for a transaction's first record goes. It is four times the brokers' default of
// transaction.max.timeout.ms, and equals the timeout that Flink's Kafka sink requests.
const longestTxn = time.Hour

// SpanningTxns finds the transactions that have records below the broker's offset at, and their marker at or after that offset. It returns
// the broker's offset of each transaction's first record, by producer id.
func (d *Reader) SpanningTxns(ctx context.Context, c conns.Broker, dst conns.Leader, ph Ends, at int64) (map[int64]int64, error) {
	sought := map[int64]bool{}
	err := conns.ReadBatches(ctx, c, dst.Target(d.Topic, d.Partition), at, ph.End, func(b protocol.Batch) error {
		if b.IsControl() {
			sought[b.ProducerID()] = true
		}
		return nil
	})
	first := map[int64]int64{}
	// Only the timestamps of transaction markers are reliable, because producers choose the timestamps of their records.
	oldest := time.Now().UnixMilli()
	newest := int64(0)
	// Read backwards in growing steps, until each producer's previous marker or the log's start is reached.
	for step := int64(64); err == nil && at > ph.Start && len(sought) > 0; step *= 2 {
		if newest-oldest >= longestTxn.Milliseconds() {
			break // The search has gone back further than a transaction is expected to last.
		}
		from := max(ph.Start, at-step)
		open := map[int64]int64{}
		ended := map[int64]bool{}
		err = conns.ReadBatches(ctx, c, dst.Target(d.Topic, d.Partition), from, at, func(b protocol.Batch) error {
			id := b.ProducerID()
			if b.IsControl() {
				oldest = min(oldest, b.MaxTimestamp())
				newest = max(newest, b.MaxTimestamp())
				ended[id] = true
				delete(open, id)
			} else if _, begun := open[id]; !begun && b.IsTransactional() && sought[id] {
				open[id] = b.BaseOffset()
			}
			return nil
		})
		maps.Copy(first, open)
		maps.DeleteFunc(sought, func(id int64, _ bool) bool { return ended[id] })
		at = from
	}
	return first, err
}

// MaxMarkers is the largest number of offsets that are read to check whether a range holds only transaction markers.
const MaxMarkers = 10_000

// OnlyMarkers reports whether the log holds only transaction markers from v to end. v is an offset that clients see, and end is a broker's
// offset. Both must lie in open, the range of the log that clients were writing.
//
// Such markers arise on a former source, when the transactions that were open at the failover are aborted. A truncation normally forces a
// compacted topic to be copied again, but not if it hides only markers.
func (d *Reader) OnlyMarkers(ctx context.Context, c conns.Broker, dst conns.Leader, open *epoch.Span, v, end int64) (bool, error) {
	if open == nil || open.Kind != epoch.Native || v < open.VStart {
		return false, nil
	}
	from := open.PStart + v - open.VStart
	if from >= end || end-from > MaxMarkers {
		return false, nil
	}
	errRecord := errors.New("a record")
	markers := int64(0)
	err := conns.ReadBatches(ctx, c, dst.Target(d.Topic, d.Partition), from, end, func(b protocol.Batch) error {
		if !b.IsControl() {
			return errRecord
		}
		if b.BaseOffset() >= from && b.BaseOffset() < end {
			markers++
		}
		return nil
	})
	if errors.Is(err, errRecord) || errors.Is(err, kerr.OffsetOutOfRange) {
		return false, nil
	}
	// Every offset must hold a marker, because a gap may be a record that the log cleaner has removed.
	return markers == end-from, err
}
