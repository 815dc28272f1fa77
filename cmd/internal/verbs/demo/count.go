package demo

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
)

const (
	numberHeader = "demo-number"
	aborted      = "aborted" // the value of the aborted transaction's records, which no consumer may read
)

// recordNumber returns the number that the demo's producer has put into a record's header. ours is false for the records with which the
// demo has seeded the topic, and for the records of other clients.
func recordNumber(r *kgo.Record) (n int, ours bool) {
	if len(r.Headers) != 1 || r.Headers[0].Key != numberHeader {
		return 0, false
	}
	n, err := strconv.Atoi(string(r.Headers[0].Value))
	return n, err == nil
}

// tally counts the acknowledged records that are missing from the log, and the records that the log contains more than once.
func tally(acks []produceAck, log topicRecords) (lost, doubled int, _ error) {
	places := map[int][]produceAck{}
	for _, r := range slices.Concat(log[:]...) {
		if n, ours := recordNumber(r); ours {
			places[n] = append(places[n], produceAck{n, r.Partition, r.Offset})
			if len(places[n]) == 2 {
				doubled++
			}
		} else if string(r.Value) == aborted {
			return 0, 0, fmt.Errorf("offset %d of partition %d belongs to an aborted transaction", r.Offset, r.Partition)
		}
	}
	for _, r := range acks {
		if found := places[r.number]; found == nil {
			lost++
		} else if !slices.Contains(found, r) {
			return 0, 0, fmt.Errorf("record %d was written at offset %d, and is at %d", r.number, r.offset, found[0].offset)
		}
	}
	return lost, doubled, nil
}

// verifyRecords reads the whole topic again through the front, and compares the records with the producer's acknowledgements. It also
// compares them with the records that the consumer has read, from whichever cluster.
func (d *demo) verifyRecords(ctx context.Context) error {
	c := d.clients
	c.mu.Lock()
	acks := slices.Clone(c.acks)
	refused := c.produceErr
	c.mu.Unlock()
	if refused != nil {
		return fmt.Errorf("the producer has given up a record: %w", refused)
	}
	log, err := readAll(ctx, seedOpts(address(d.o.Port+frontPort)))
	if err != nil {
		return err
	}
	lost, doubled, err := tally(acks, log)
	if err != nil {
		return err
	}
	for p, want := range log {
		if err := retry(ctx, func() error { return compareRecords(want, trimToEndOf(c.consumedRecords(p), want)) }); err != nil {
			return fmt.Errorf("the consumer has read something else in partition %d: %w", p, err)
		}
	}
	d.updateState(func(s *displayState) {
		s.Lost = lost
		s.Doubled = doubled
	})

	// The demo fails if an acknowledged record is missing. Duplicates are allowed only after the demo has killed the primary cluster. The
	// producer then resends records that may have been mirrored already.
	if lost > 0 || (doubled > 0 && !d.snapshot().PrimaryDead) {
		return fmt.Errorf("%d records were lost and %d doubled", lost, doubled)
	}
	return nil
}

// trimToEndOf returns records without those whose offsets are above the last offset in want.
func trimToEndOf(records, want []*kgo.Record) []*kgo.Record {
	if len(want) == 0 {
		return nil
	}
	return below(records, want[len(want)-1].Offset+1)
}

// retry calls try until try succeeds or ctx ends. If ctx ends, retry returns the last error that try returned before ctx ended.
func retry(ctx context.Context, try func() error) (last error) {
	for {
		err := try()
		if err == nil || last == nil || ctx.Err() == nil {
			last = err
		}
		if err == nil || !backoff.Sleep(ctx, 50*time.Millisecond) {
			return last
		}
	}
}

func highWatermarks(ctx context.Context, cl *kgo.Client) (out [partitions]int64, _ error) {
	listed, _ := ask.Offsets(ctx, cl, logread.HighWatermark, topic)
	for p := range out {
		end := listed.Of(topic, int32(p))
		if end.Err != nil {
			return out, fmt.Errorf("partition %d: %w", p, end.Err)
		}
		out[p] = end.Offset
	}
	return out, nil
}

// readAll reads the topic's committed records, up to the partitions' current high watermarks.
func readAll(ctx context.Context, clusterOpts []kgo.Opt) (log topicRecords, _ error) {
	cl, err := dial(clusterOpts, kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords())
	if err != nil {
		return log, err
	}
	defer cl.Close()
	var end, next [partitions]int64
	if err := retry(ctx, func() (err error) { end, err = highWatermarks(ctx, cl); return err }); err != nil {
		return log, fmt.Errorf("ask for the ends: %w", err)
	}
	for p := range end {
		for next[p] < end[p] {
			fetches := cl.PollFetches(ctx)
			if err := fetches.Err(); err != nil {
				return log, fmt.Errorf("read the records: %w", err)
			}
			for _, r := range fetches.Records() {
				if r.Partition >= partitions {
					continue
				}
				next[r.Partition] = r.Offset + 1
				if !r.Attrs.IsControl() {
					log[r.Partition] = append(log[r.Partition], r)
				}
			}
		}
	}
	return log, nil
}

// compareRecords returns an error that describes the first difference between two lists of records, or nil if they are equal.
func compareRecords(want, got []*kgo.Record) error {
	for i := range min(len(want), len(got)) {
		w, g := want[i], got[i]
		switch {
		case w.Offset != g.Offset:
			return fmt.Errorf("record %d: offset %d, the log has %d", i, g.Offset, w.Offset)
		case w.LeaderEpoch != g.LeaderEpoch:
			return fmt.Errorf("offset %d: leader epoch %d, the log has %d", w.Offset, g.LeaderEpoch, w.LeaderEpoch)
		case !w.Timestamp.Equal(g.Timestamp):
			return fmt.Errorf("offset %d: timestamp %v, the log has %v", w.Offset, g.Timestamp, w.Timestamp)
		case !bytes.Equal(w.Key, g.Key) || !bytes.Equal(w.Value, g.Value):
			return fmt.Errorf("offset %d: key or value differs", w.Offset)
		case fmt.Sprint(w.Headers) != fmt.Sprint(g.Headers):
			return fmt.Errorf("offset %d: headers differ", w.Offset)
		}
	}
	if len(want) != len(got) {
		return fmt.Errorf("%d records, the log has %d", len(got), len(want))
	}
	return nil
}
