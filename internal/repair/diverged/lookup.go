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

// lookup finds out whether a cluster shows its clients a certain record. It reads only around the offsets that it is asked about.
// It is not safe for concurrent use.
type lookup struct {
	cl      *kgo.Client
	windows map[partkey.Key]*window
	records int // in all windows
}

// window holds the records of a partition in the offsets [from, to), by offset.
type window struct {
	from, to int64
	records  map[int64]identity
}

const (
	// mostRecords bounds the memory of a lookup, at about 100 MB.
	mostRecords = 1 << 20
	// lookupWait is how long a cluster may take to say where an offset lies.
	lookupWait = 30 * time.Second
)

func newLookup(cl *kgo.Client) *lookup {
	return &lookup{cl: cl, windows: map[partkey.Key]*window{}}
}

// shows reports whether clients find a record at its offset. virtual is the partition's virtual log, or nil if the client
// sees the same offsets as they do. A record without a leader epoch matches any.
func (l *lookup) shows(ctx context.Context, k partkey.Key, virtual *epoch.Log, want identity) (bool, error) {
	w := l.windows[k]
	if w == nil || want.v < w.from || want.v >= w.to {
		loaded, err := l.load(ctx, k, virtual, want.v)
		if err != nil {
			return false, fmt.Errorf("look for the record at offset %d: %w", want.v, err)
		}
		w = loaded
		l.keep(k, w)
	}
	has, ok := w.records[want.v]
	// The offset alone proves nothing, because after a failover the two clusters may have different records there.
	sameContent := ok && has.content == want.content
	sameEpoch := want.epoch < 0 || has.epoch == want.epoch // A negative epoch stands for none.
	return sameContent && sameEpoch, nil
}

// keep replaces a partition's window. The others stay while there is room, because a file may mix its partitions.
func (l *lookup) keep(k partkey.Key, w *window) {
	before := l.windows[k]
	if before != nil {
		l.records -= len(before.records)
	}
	if l.records+len(w.records) > mostRecords {
		clear(l.windows)
		l.records = 0
	}
	l.windows[k] = w
	l.records += len(w.records)
}

var errWindowFull = errors.New("the window is full")

// load reads the window that begins at offset v.
func (l *lookup) load(ctx context.Context, k partkey.Key, virtual *epoch.Log, v int64) (*window, error) {
	w := &window{from: v, to: math.MaxInt64, records: map[int64]identity{}}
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
		at, live := placeIn(virtual, b)
		switch {
		case !live || b.IsControl():
			return nil
		case size >= runBytes && at.V > v:
			w.to = at.V
			return errWindowFull
		}
		size += len(b)
		return restored(b, at.V, at.Epoch, 0, func(r writeback.Record) error {
			w.records[r.Offset] = identity{r.Offset, r.LeaderEpoch, r.Content()}
			return nil
		})
	})
	if errors.Is(err, errWindowFull) {
		return w, nil
	}
	return w, err
}

// locate returns the offset from which the client has to read, and whether the cluster has the partition at all.
func (l *lookup) locate(ctx context.Context, k partkey.Key, virtual *epoch.Log, v int64) (p int64, exists bool, _ error) {
	ctx, cancel := transit.WithTimeout(ctx, lookupWait, l.cl)
	defer cancel()
	err := ask.Persist(ctx, func() error {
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

// placeIn says where clients see a batch, and whether they do.
func placeIn(virtual *epoch.Log, b protocol.Batch) (epoch.Placed, bool) {
	if virtual == nil {
		return epoch.Placed{V: b.BaseOffset(), Epoch: b.PartitionLeaderEpoch()}, true
	}
	return writeback.Live(virtual, b)
}
