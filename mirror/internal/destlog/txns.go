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

// AbortedHere reports whether the destination lists the producer's transaction that
// begins at a physical offset as aborted.
func (d *Reader) AbortedHere(ctx context.Context, c conns.Broker, dst conns.Leader, ph Ends, producer, first int64) (bool, error) {
	if first < 0 {
		return false, nil
	}
	_, aborted, err := d.ReadStable(ctx, c, dst, max(first, ph.Start))
	return slices.ContainsFunc(aborted, func(a kmsg.FetchResponseTopicPartitionAbortedTransaction) bool {
		return a.ProducerID == producer && a.FirstOffset == first
	}), err
}

// longestTxn is how far back the first record of a transaction is looked for. It
// is four times the brokers' default of transaction.max.timeout.ms, and the timeout
// that Flink's Kafka sink asks for.
const longestTxn = time.Hour

// SpanningTxns returns the physical first offset, by producer id, of each
// transaction that has records below physical offset at and its marker behind.
func (d *Reader) SpanningTxns(ctx context.Context, c conns.Broker, dst conns.Leader, ph Ends, at int64) (map[int64]int64, error) {
	sought := map[int64]bool{}
	err := conns.ReadBatches(ctx, c, dst.Of(d.Topic, d.Partition), at, ph.End, func(b protocol.Batch) error {
		if b.IsControl() {
			sought[b.ProducerID()] = true
		}
		return nil
	})
	first := map[int64]int64{}
	// Only markers tell the time: producers choose the timestamps of their records.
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
		err = conns.ReadBatches(ctx, c, dst.Of(d.Topic, d.Partition), from, at, func(b protocol.Batch) error {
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

// MaxMarkers bounds the stretch that is read to see whether it holds only markers.
const MaxMarkers = 10_000

// OnlyMarkers reports whether the open span has nothing but markers from the virtual offset v to the physical end.
// The aborts of left-out transactions leave such a tail, and cutting it is no reason to rebuild a compacted topic.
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
	err := conns.ReadBatches(ctx, c, dst.Of(d.Topic, d.Partition), from, end, func(b protocol.Batch) error {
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
	return markers == end-from, err // a gap may be a record that the cleaner has removed
}
