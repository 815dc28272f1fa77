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
	aborted      = "aborted" // the value of the records that nobody may read
)

// number tells the producer's records from those of the past and of visitors.
func number(r *kgo.Record) (n int, ours bool) {
	if len(r.Headers) != 1 || r.Headers[0].Key != numberHeader {
		return 0, false
	}
	n, err := strconv.Atoi(string(r.Headers[0].Value))
	return n, err == nil
}

// tally counts the records that have a receipt and are not in the log, and those that are in it more than once.
func tally(receipts []receipt, log logs) (lost, doubled int, _ error) {
	places := map[int][]receipt{}
	for _, r := range slices.Concat(log[:]...) {
		if n, ours := number(r); ours {
			places[n] = append(places[n], receipt{n, r.Partition, r.Offset})
			if len(places[n]) == 2 {
				doubled++
			}
		} else if string(r.Value) == aborted {
			return 0, 0, fmt.Errorf("offset %d of partition %d belongs to an aborted transaction", r.Offset, r.Partition)
		}
	}
	for _, r := range receipts {
		if found := places[r.number]; found == nil {
			lost++
		} else if !slices.Contains(found, r) {
			return 0, 0, fmt.Errorf("record %d was written at offset %d, and is at %d", r.number, r.offset, found[0].offset)
		}
	}
	return lost, doubled, nil
}

// count reads everything anew through the front. It compares that with the producer's receipts, and with what the
// consumer has read on whichever cluster.
func (d *demo) count(ctx context.Context) error {
	c := d.clients
	c.mu.Lock()
	receipts := slices.Clone(c.receipts)
	refused := c.refused
	c.mu.Unlock()
	if refused != nil {
		return fmt.Errorf("the producer has given up a record: %w", refused)
	}
	log, err := readAll(ctx, at(address(d.o.Port+frontPort)))
	if err != nil {
		return err
	}
	lost, doubled, err := tally(receipts, log)
	if err != nil {
		return err
	}
	for p, want := range log {
		if err := retry(ctx, func() error { return equal(want, upTo(c.seen(p), want)) }); err != nil {
			return fmt.Errorf("the consumer has read something else in partition %d: %w", p, err)
		}
	}
	d.change(func(s *scene) {
		s.Lost = lost
		s.Doubled = doubled
	})

	// The demo fails if an acknowledged record is missing. A duplicate is allowed only once the demo has killed the primary
	// cluster, because the producer then sends records again that may have been mirrored already.
	if lost > 0 || (doubled > 0 && !d.now().PrimaryDead) {
		return fmt.Errorf("%d records were lost and %d doubled", lost, doubled)
	}
	return nil
}

// upTo leaves out the records that are newer than all of want.
func upTo(records, want []*kgo.Record) []*kgo.Record {
	if len(want) == 0 {
		return nil
	}
	return below(records, want[len(want)-1].Offset+1)
}

// retry returns the last error from before ctx ended, unless try succeeds.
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

func ends(ctx context.Context, cl *kgo.Client) (out [partitions]int64, _ error) {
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

// readAll reads the committed records up to the ends that the partitions have now.
func readAll(ctx context.Context, way []kgo.Opt) (log logs, _ error) {
	cl, err := dial(way, kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords())
	if err != nil {
		return log, err
	}
	defer cl.Close()
	var end, next [partitions]int64
	if err := retry(ctx, func() (err error) { end, err = ends(ctx, cl); return err }); err != nil {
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

// equal names the first difference.
func equal(want, got []*kgo.Record) error {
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
