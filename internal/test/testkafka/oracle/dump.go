package oracle

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Isolation is a Kafka consumer's isolation level, with the value that it has in Fetch and ListOffsets requests.
type Isolation int8

// The isolation levels.
const (
	ReadUncommitted Isolation = iota
	ReadCommitted
)

// String returns the level's name as it is written in clients' settings.
func (i Isolation) String() string {
	if i == ReadCommitted {
		return "read_committed"
	}
	return "read_uncommitted"
}

// Special timestamps of ListOffsets.
const (
	Latest   int64 = -1
	Earliest int64 = -2
)

// Offset is one partition's result in a ListOffsets response: an offset with its timestamp and leader epoch.
type Offset struct {
	Offset, Timestamp int64
	LeaderEpoch       int32
}

// ListOffset sends ListOffsets for one timestamp to a partition's leader.
func ListOffset(ctx context.Context, bootstrap, topic string, partition int32, iso Isolation, ts int64) (Offset, error) {
	var out Offset
	err := Retry(ctx, func() error {
		c, _, err := DialLeader(ctx, bootstrap, topic, partition)
		if err != nil {
			return err
		}
		defer c.Close()
		out, err = listOffset(ctx, c, topic, partition, iso, ts)
		return err
	})
	return out, err
}

func listOffset(ctx context.Context, c *Conn, topic string, partition int32, iso Isolation, ts int64) (Offset, error) {
	r := kmsg.NewPtrListOffsetsRequest()
	r.ReplicaID, r.IsolationLevel = -1, int8(iso)
	t := kmsg.NewListOffsetsRequestTopic()
	t.Topic = topic
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Partition = partition
	p.Timestamp = ts
	p.CurrentLeaderEpoch = -1
	t.Partitions = append(t.Partitions, p)
	r.Topics = append(r.Topics, t)
	resp, err := c.Do(ctx, r, 9)
	if err != nil {
		return Offset{}, err
	}
	got := resp.(*kmsg.ListOffsetsResponse).Topics
	if len(got) != 1 || len(got[0].Partitions) != 1 {
		return Offset{}, fmt.Errorf("oracle: ListOffsets of %s-%d: empty answer", topic, partition)
	}
	a := got[0].Partitions[0]
	if err := kerr.ErrorForCode(a.ErrorCode); err != nil {
		return Offset{}, fmt.Errorf("oracle: ListOffsets %d of %s-%d: %w", ts, topic, partition, err)
	}
	return Offset{Offset: a.Offset, Timestamp: a.Timestamp, LeaderEpoch: a.LeaderEpoch}, nil
}

// Retry calls f again, with growing pauses, while f returns an error that Kafka clients retry. It gives up after about half a minute. The
// limit is that long because electing a leader can be slow on a busy machine.
func Retry(ctx context.Context, f func() error) error {
	wait := 50 * time.Millisecond
	for try := 0; ; try++ {
		err := f()
		if err == nil || try == 30 || !kerr.IsRetriable(err) {
			return err
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(wait):
		}
		wait = min(2*wait, time.Second)
	}
}

// Dump returns all records of a partition as a correct consumer with the given isolation level gets them. It reads from the log start
// offset to the high watermark, or to the last stable offset with ReadCommitted. It omits records below the log start offset, control
// records and, with ReadCommitted, aborted records.
func Dump(ctx context.Context, bootstrap, topic string, partition int32, iso Isolation) ([]Rec, error) {
	var recs []Rec
	err := read(ctx, bootstrap, topic, partition, iso, func() { recs = nil }, func(b Batch, start int64, aborted bool) error {
		if b.Control() || aborted {
			return nil
		}
		r, err := b.Recs(partition)
		recs = append(recs, slices.DeleteFunc(r, func(x Rec) bool { return x.Offset < start })...)
		return err
	})
	return recs, err
}

// Batches returns every batch of a partition up to the high watermark, including control batches and aborted batches.
func Batches(ctx context.Context, bootstrap, topic string, partition int32) ([]Batch, error) {
	var out []Batch
	err := read(ctx, bootstrap, topic, partition, ReadUncommitted, func() { out = nil }, func(b Batch, _ int64, _ bool) error {
		out = append(out, b)
		return nil
	})
	return out, err
}

// read calls each for every batch of a partition. It starts over after a retriable error, and calls reset before each try.
func read(ctx context.Context, bootstrap, topic string, partition int32, iso Isolation, reset func(),
	each func(b Batch, start int64, aborted bool) error,
) error {
	return Retry(ctx, func() error {
		reset()
		return readOnce(ctx, bootstrap, topic, partition, iso, each)
	})
}

func readOnce(ctx context.Context, bootstrap, topic string, partition int32, iso Isolation,
	each func(b Batch, start int64, aborted bool) error,
) error {
	c, _, err := DialLeader(ctx, bootstrap, topic, partition)
	if err != nil {
		return err
	}
	defer c.Close()
	first, err := listOffset(ctx, c, topic, partition, iso, Earliest)
	if err != nil {
		return err
	}
	last, err := listOffset(ctx, c, topic, partition, iso, Latest)
	if err != nil {
		return err
	}
	w := walker{start: first.Offset, pos: first.Offset, end: last.Offset, iso: iso, open: map[int64]bool{}, each: each}
	for w.pos < w.end {
		p, err := Fetch(ctx, c, topic, partition, w.pos, iso)
		if err != nil {
			return err
		}
		if err := w.handleResponse(p); err != nil {
			return fmt.Errorf("oracle: %s-%d at %d: %w", topic, partition, w.pos, err)
		}
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("oracle: %s-%d at %d of %d: %w", topic, partition, w.pos, w.end, err)
		}
	}
	return nil
}

// Fetch sends one Fetch request (v12, without a session) for one partition. The request asks for at most 8 MiB, and waits at most 500 ms.
func Fetch(
	ctx context.Context,
	c *Conn,
	topic string,
	partition int32,
	offset int64,
	iso Isolation,
) (kmsg.FetchResponseTopicPartition, error) {
	r := kmsg.NewPtrFetchRequest()
	r.ReplicaID = -1
	r.IsolationLevel = int8(iso)
	r.MaxWaitMillis = 500
	r.MinBytes = 1
	r.MaxBytes = 8 << 20
	r.SessionEpoch = -1
	t := kmsg.NewFetchRequestTopic()
	t.Topic = topic
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition = partition
	p.FetchOffset = offset
	p.PartitionMaxBytes = 8 << 20
	p.CurrentLeaderEpoch, p.LastFetchedEpoch = -1, -1
	t.Partitions = append(t.Partitions, p)
	r.Topics = append(r.Topics, t)
	var none kmsg.FetchResponseTopicPartition
	resp, err := c.Do(ctx, r, 12)
	if err != nil {
		return none, err
	}
	f := resp.(*kmsg.FetchResponse)
	if err := kerr.ErrorForCode(f.ErrorCode); err != nil {
		return none, fmt.Errorf("oracle: fetch %s-%d: %w", topic, partition, err)
	}
	if len(f.Topics) != 1 || len(f.Topics[0].Partitions) != 1 {
		return none, fmt.Errorf("oracle: fetch %s-%d: empty answer", topic, partition)
	}
	a := f.Topics[0].Partitions[0]
	if err := kerr.ErrorForCode(a.ErrorCode); err != nil {
		return a, fmt.Errorf("oracle: fetch %s-%d at %d: %w", topic, partition, offset, err)
	}
	return a, nil
}

// walker is a test's cursor over the batches in one partition's Fetch responses. It finds the aborted batches as a consumer does: a
// producer's aborted transaction lasts from the first offset that the response lists for it to the producer's next abort marker.
type walker struct {
	start, pos, end int64
	iso             Isolation
	open            map[int64]bool
	each            func(b Batch, start int64, aborted bool) error
}

func (w *walker) handleResponse(p kmsg.FetchResponseTopicPartition) error {
	batches, err := ParseBatches(p.RecordBatches)
	if err != nil {
		return err
	}
	aborted := slices.Clone(p.AbortedTransactions)
	slices.SortFunc(aborted, func(a, b kmsg.FetchResponseTopicPartitionAbortedTransaction) int {
		return int(a.FirstOffset - b.FirstOffset)
	})
	clear(w.open)
	for _, b := range batches {
		for len(aborted) > 0 && aborted[0].FirstOffset < b.Next() {
			w.open[aborted[0].ProducerID] = true
			aborted = aborted[1:]
		}
		drop := w.iso == ReadCommitted && w.open[b.ProducerID] && b.Transactional()
		if b.Control() {
			abort, err := b.AbortMarker()
			if err != nil {
				return err
			}
			if abort {
				delete(w.open, b.ProducerID)
			}
		}
		if b.Next() <= w.pos {
			return fmt.Errorf("the batch %v lies below the position", b)
		}
		if b.Base >= w.end {
			w.pos = w.end
			return nil
		}
		if err := w.each(b, w.start, drop); err != nil {
			return err
		}
		w.pos = b.Next()
	}
	return nil
}

// VisibleEnd returns the offset at which a copy of the partition would end if it had only the records that read_committed consumers get.
// This is the end of the last batch below the last stable offset that is not a control batch, not aborted and not empty. If there is no
// such batch, VisibleEnd returns the log start offset.
func VisibleEnd(ctx context.Context, bootstrap, topic string, partition int32) (int64, error) {
	first, err := ListOffset(ctx, bootstrap, topic, partition, ReadCommitted, Earliest)
	if err != nil {
		return 0, err
	}
	end := first.Offset
	err = read(ctx, bootstrap, topic, partition, ReadCommitted, func() { end = first.Offset }, func(b Batch, _ int64, aborted bool) error {
		if !b.Control() && !aborted && b.Count > 0 {
			end = max(end, b.Next())
		}
		return nil
	})
	return end, err
}

// EndOffsetFor asks a partition's leader for the end offset of a leader epoch (OffsetForLeaderEpoch v3).
func EndOffsetFor(ctx context.Context, bootstrap, topic string, partition, epoch int32) (gotEpoch int32, end int64, err error) {
	err = Retry(ctx, func() error {
		c, _, err := DialLeader(ctx, bootstrap, topic, partition)
		if err != nil {
			return err
		}
		defer c.Close()
		r := kmsg.NewPtrOffsetForLeaderEpochRequest()
		r.ReplicaID = -1
		t := kmsg.NewOffsetForLeaderEpochRequestTopic()
		t.Topic = topic
		p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
		p.Partition = partition
		p.CurrentLeaderEpoch = -1
		p.LeaderEpoch = epoch
		t.Partitions = append(t.Partitions, p)
		r.Topics = append(r.Topics, t)
		resp, err := c.Do(ctx, r, 3)
		if err != nil {
			return err
		}
		got := resp.(*kmsg.OffsetForLeaderEpochResponse).Topics
		if len(got) != 1 || len(got[0].Partitions) != 1 {
			return fmt.Errorf("oracle: OffsetForLeaderEpoch of %s-%d: empty answer", topic, partition)
		}
		a := got[0].Partitions[0]
		gotEpoch, end = a.LeaderEpoch, a.EndOffset
		if err := kerr.ErrorForCode(a.ErrorCode); err != nil {
			return fmt.Errorf("oracle: OffsetForLeaderEpoch %d of %s-%d: %w", epoch, topic, partition, err)
		}
		return nil
	})
	return gotEpoch, end, err
}
