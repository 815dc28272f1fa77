package diverged

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/kafka/translate"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/repair/writeback"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// recordLookup checks whether a cluster's clients can read a given record at a given offset. It fetches and caches only the records near
// the requested offsets. It is not safe for concurrent use.
type recordLookup struct {
	cl      *kgo.Client
	ranges  map[partkey.Key]*cachedRange
	records int // the total number of cached records
}

// cachedRange is a recordLookup's cache for one partition. It holds the leader epoch and the checksum of each visible record in the offsets
// [from, to).
type cachedRange struct {
	from, to int64
	records  map[int64]recordIdentity
}

const (
	// maxCachedRecords limits the memory of a recordLookup to about 100 MB.
	maxCachedRecords = 1 << 20
	// lookupWait limits the time for finding the broker's offset of a record.
	lookupWait = 30 * time.Second
)

func newRecordLookup(cl *kgo.Client) *recordLookup {
	return &recordLookup{cl: cl, ranges: map[partkey.Key]*cachedRange{}}
}

// isVisible reports whether clients can read the given record at its offset. If the record has no leader epoch, it matches any epoch. The
// parameter virtual maps the broker's offsets to the offsets that clients see. Pass nil if this lookup's Kafka client needs no such
// mapping.
func (l *recordLookup) isVisible(ctx context.Context, k partkey.Key, virtual *epoch.Log, want recordIdentity) (bool, error) {
	w := l.ranges[k]
	if w == nil || want.v < w.from || want.v >= w.to {
		loaded, err := l.load(ctx, k, virtual, want.v)
		if err != nil {
			return false, fmt.Errorf("look for the record at offset %d: %w", want.v, err)
		}
		w = loaded
		l.cache(k, w)
	}
	has, ok := w.records[want.v]
	// The offset alone proves nothing, because after a failover the two clusters may have different records at the same offset.
	sameContent := ok && has.content == want.content
	sameEpoch := want.epoch < 0 || has.epoch == want.epoch // a negative epoch means that the record has none
	return sameContent && sameEpoch, nil
}

// cache stores w as a partition's cached records, in place of the previous ones. The records of other partitions stay in the cache, because
// an export file may interleave several partitions. If the total would exceed maxCachedRecords, the cache is emptied first.
func (l *recordLookup) cache(k partkey.Key, w *cachedRange) {
	before := l.ranges[k]
	if before != nil {
		l.records -= len(before.records)
	}
	if l.records+len(w.records) > maxCachedRecords {
		clear(l.ranges)
		l.records = 0
	}
	l.ranges[k] = w
	l.records += len(w.records)
}

var errRangeFull = errors.New("the window is full")

// load reads the range of records that begins at offset v.
func (l *recordLookup) load(ctx context.Context, k partkey.Key, virtual *epoch.Log, v int64) (*cachedRange, error) {
	w := &cachedRange{from: v, to: math.MaxInt64, records: map[int64]recordIdentity{}}
	p, exists, err := l.locate(ctx, k, virtual, v)
	if err != nil || !exists {
		return w, err
	}
	physical := writeback.LogOf(l.cl, k.Topic, k.Partition)
	start, end, err := physical.Ends(ctx)
	if err != nil {
		return nil, err
	}
	size := 0
	err = physical.Batches(ctx, max(p, start), end, func(b protocol.Batch) error {
		at, visible := placeIn(virtual, b)
		switch {
		case !visible || b.IsControl():
			return nil
		case size >= runBytes && at.V > v:
			w.to = at.V
			return errRangeFull
		}
		size += len(b)
		return eachRestoredRecord(b, at.V, at.Epoch, 0, func(r writeback.Record) error {
			w.records[r.Offset] = recordIdentity{r.Offset, r.LeaderEpoch, r.Content()}
			return nil
		})
	})
	if errors.Is(err, errRangeFull) {
		return w, nil
	}
	return w, err
}

// locate converts v, an offset as clients see it, to the offset from which l.cl must fetch. The two can differ if l.cl reads a mirrored
// partition directly from the brokers. locate also reports whether the cluster has the partition.
func (l *recordLookup) locate(ctx context.Context, k partkey.Key, virtual *epoch.Log, v int64) (p int64, exists bool, _ error) {
	ctx, cancel := transit.WithTimeout(ctx, lookupWait, l.cl)
	defer cancel()
	err := ask.Retry(ctx, func() error {
		all, err := ask.Topics(ctx, l.cl, k.Topic)
		if err != nil {
			return err
		}
		t := all.Topic(k.Topic)
		if t.Err != nil && !ask.Absent(t.Err) {
			return t.Err
		}
		p = v
		_, exists = t.Partitions[k.Partition]
		if exists && virtual != nil {
			p, err = translate.Partition{Client: l.cl, Topic: k.Topic, Partition: k.Partition, Log: virtual}.ToBrokers(ctx, v)
		}
		return err
	})
	return p, exists, err
}

// placeIn returns the offset and leader epoch that clients see for a batch, and whether the batch is visible.
func placeIn(virtual *epoch.Log, b protocol.Batch) (epoch.Placed, bool) {
	if virtual == nil {
		return epoch.Placed{V: b.BaseOffset(), Epoch: b.PartitionLeaderEpoch()}, true
	}
	return writeback.Visible(virtual, b)
}
