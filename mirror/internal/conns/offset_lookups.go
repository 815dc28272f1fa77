package conns

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// OffsetLookups combines concurrent look-ups of partitions' start and end offsets into shared ListOffsets requests. Look-ups that arrive
// while a request to the broker is in flight share the next request. So starting to mirror thousands of partitions takes only a few
// requests.
type OffsetLookups struct {
	pool *Pool

	mu     sync.Mutex
	queues map[lookupKind]*lookupQueue
}

// lookupKind is the key by which offset look-ups are grouped into one ListOffsets request: the broker's address, and which offset is
// wanted, such as the high watermark.
type lookupKind struct {
	addr  string
	which logread.OffsetSpec
}

// lookupQueue holds the offset look-ups that wait for the next shared ListOffsets request to one broker, oldest first. While inFlight is
// set, one caller has a request in flight. When that request returns, the first caller in the queue sends the next request for all waiting
// callers.
type lookupQueue struct {
	inFlight bool
	waiting  []*offsetLookup
}

// offsetLookup is one caller's look-up of an offset in one partition, which is sent as part of a shared ListOffsets request. It also
// receives the result.
type offsetLookup struct {
	k     partkey.Key
	epoch int32
	turn  chan struct{} // closed when this caller must send the next request
	done  chan struct{} // closed when off and err are set
	off   int64
	err   error
}

// maxLookups is the maximum number of partitions in one request.
const maxLookups = 1000

// errRetrySeparately means that a ListOffsets request for the partitions of several callers has failed as a whole. Each caller should retry
// with a request for just its own partition.
var errRetrySeparately = errors.New("the question for many partitions at once failed")

// NewOffsetLookups returns an OffsetLookups that sends its requests through pool.
func NewOffsetLookups(pool *Pool) *OffsetLookups {
	return &OffsetLookups{pool: pool, queues: map[lookupKind]*lookupQueue{}}
}

// ListOffset returns the offset of a partition that m selects, such as the high watermark. The request is shared with other callers. The
// caller must not hold a connection of the pool.
func (e *OffsetLookups) ListOffset(ctx context.Context, addr, topic string, partition, epoch int32, m logread.OffsetSpec) (int64, error) {
	return e.lookUp(ctx, lookupKind{addr, m}, partkey.Of(topic, partition), epoch)
}

// StableOffset returns a partition's last stable offset. The request is shared with other callers.
func (e *OffsetLookups) StableOffset(ctx context.Context, addr, topic string, partition, epoch int32) (int64, error) {
	return e.lookUp(ctx, lookupKind{addr, logread.Stable}, partkey.Of(topic, partition), epoch)
}

func (e *OffsetLookups) lookUp(ctx context.Context, kind lookupKind, k partkey.Key, epoch int32) (int64, error) {
	x := &offsetLookup{k: k, epoch: epoch, turn: make(chan struct{}), done: make(chan struct{})}
	if !e.enqueue(kind, x) {
		select {
		case <-x.done:
			return x.result(ctx, e.pool, kind)
		case <-x.turn:
		case <-ctx.Done():
			if !e.dequeue(kind, x) {
				e.passTurn(kind) // This caller had just been chosen to send the next request, so another caller must be chosen.
			}
			return 0, context.Cause(ctx)
		}
	}
	list := e.takeBatch(kind)
	// All callers in the queue wait for this request, so the request must not wait for a free connection.
	err := e.pool.WithUnlimited(ctx, kind.addr, func(c *kconn.Conn) error { return sendLookups(ctx, c, kind, list) })
	e.passTurn(kind)
	for _, y := range list {
		if err != nil {
			y.err = errRetrySeparately
		}
		close(y.done)
	}
	if err != nil && len(list) == 1 {
		return 0, err
	}
	return x.result(ctx, e.pool, kind)
}

// result returns the offset that was looked up. If the shared request failed, result sends a separate request for this partition.
func (x *offsetLookup) result(ctx context.Context, pool *Pool, kind lookupKind) (off int64, err error) {
	if !errors.Is(x.err, errRetrySeparately) {
		return x.off, x.err
	}
	err = pool.With(ctx, kind.addr, func(c *kconn.Conn) error {
		off, err = ListOffset(ctx, c, x.k.Topic, x.k.Partition, x.epoch, kind.which)
		return err
	})
	return off, err
}

// enqueue adds the look-up x to the queue for the next ListOffsets request of its kind. It returns true if no such request is in flight,
// and x's caller must then send one. Otherwise the caller waits until it gets its result, or until its turn to send comes.
func (e *OffsetLookups) enqueue(kind lookupKind, x *offsetLookup) (first bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	l := e.queues[kind]
	if l == nil {
		l = &lookupQueue{}
		e.queues[kind] = l
	}
	l.waiting = append(l.waiting, x)
	first = !l.inFlight
	l.inFlight = true
	return first
}

// takeBatch removes the look-ups for the next request from the queue, at most one for each partition.
func (e *OffsetLookups) takeBatch(kind lookupKind) (list []*offsetLookup) {
	e.mu.Lock()
	defer e.mu.Unlock()
	l := e.queues[kind]
	seen := map[partkey.Key]bool{}
	var rest []*offsetLookup
	for _, x := range l.waiting {
		if seen[x.k] || len(list) == maxLookups {
			rest = append(rest, x)
			continue
		}
		seen[x.k] = true
		list = append(list, x)
	}
	l.waiting = rest
	return list
}

// passTurn tells the first caller in the queue to send the next request.
func (e *OffsetLookups) passTurn(kind lookupKind) {
	e.mu.Lock()
	defer e.mu.Unlock()
	l := e.queues[kind]
	if len(l.waiting) == 0 {
		delete(e.queues, kind)
		return
	}
	close(l.waiting[0].turn)
}

// dequeue removes x from its queue. It returns false if x's caller had already been chosen to send the next request.
func (e *OffsetLookups) dequeue(kind lookupKind, x *offsetLookup) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	l := e.queues[kind]
	if l == nil {
		return true
	}
	if i := slices.Index(l.waiting, x); i >= 0 {
		l.waiting = slices.Delete(l.waiting, i, i+1)
	}
	select {
	case <-x.turn:
		return false
	default:
		return true
	}
}

// sendLookups sends one ListOffsets request for all look-ups in list, and stores each partition's result in its look-up. It returns the
// error of the request as a whole.
func sendLookups(ctx context.Context, c *kconn.Conn, kind lookupKind, list []*offsetLookup) error {
	parts := make([]Target, len(list))
	for i, x := range list {
		parts[i] = Target{Topic: x.k.Topic, Partition: x.k.Partition, Epoch: x.epoch}
	}
	results, err := logread.Offsets(ctx, c, kind.which, parts...)
	for i, a := range results {
		list[i].off = a.Offset
		list[i].err = a.Err
	}
	return err
}

// Waiting returns how many calls of [OffsetLookups.ListOffset] wait for the next request to addr.
func (e *OffsetLookups) Waiting(addr string, m logread.OffsetSpec) int {
	return e.queueLen(lookupKind{addr, m})
}

func (e *OffsetLookups) queueLen(kind lookupKind) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	if l := e.queues[kind]; l != nil {
		return len(l.waiting)
	}
	return 0
}

// HighWatermark is the result of looking up one partition's high watermark: the offset, or the error that prevented the look-up.
type HighWatermark struct {
	Offset int64
	Err    error
}

// HighWatermarks returns the high watermark of each partition in parts, all of which the broker at addr must lead. Unlike [OffsetLookups],
// it shares no request with other callers.
func (p *Pool) HighWatermarks(ctx context.Context, addr string, parts []Target) []HighWatermark {
	ends := make([]HighWatermark, 0, len(parts))
	for some := range slices.Chunk(parts, maxLookups) {
		list := make([]*offsetLookup, len(some))
		for i, t := range some {
			list[i] = &offsetLookup{k: partkey.Of(t.Topic, t.Partition), epoch: t.Epoch}
		}
		err := p.WithUnlimited(ctx, addr, func(c *kconn.Conn) error { return sendLookups(ctx, c, lookupKind{which: Latest}, list) })
		for _, x := range list {
			if err != nil {
				x.err = err
			}
			ends = append(ends, HighWatermark{x.off, x.err})
		}
	}
	return ends
}
