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

// Ends combines questions about the ends of logs. Questions that arrive while a request to the broker is in flight
// share the next request, so starting thousands of partitions takes only a few.
type Ends struct {
	pool *Pool

	mu    sync.Mutex
	lines map[endKind]*endLine
}

type endKind struct {
	addr string
	mark logread.Which
}

// endLine holds the waiting questions of one kind, oldest first. While asking is set, one caller has a request in
// flight. When that returns, the first caller in the line asks for all that are waiting.
type endLine struct {
	asking  bool
	waiting []*endLook
}

type endLook struct {
	k     partkey.Key
	epoch int32
	turn  chan struct{} // closed when this caller must send the next request
	done  chan struct{} // closed when off and err are set
	off   int64
	err   error
}

// maxLooks bounds one request.
const maxLooks = 1000

// errAskAlone means that a shared request failed. The partition may still get an answer on its own.
var errAskAlone = errors.New("the question for many partitions at once failed")

// NewEnds returns an Ends that sends its requests through pool.
func NewEnds(pool *Pool) *Ends {
	return &Ends{pool: pool, lines: map[endKind]*endLine{}}
}

// Look is [ListOffset] in a shared request. The caller must not hold a connection of the pool.
func (e *Ends) Look(ctx context.Context, addr, topic string, partition, epoch int32, m logread.Which) (int64, error) {
	return e.ask(ctx, endKind{addr, m}, partkey.Of(topic, partition), epoch)
}

// Stable is [StableOffset] in a shared request.
func (e *Ends) Stable(ctx context.Context, addr, topic string, partition, epoch int32) (int64, error) {
	return e.ask(ctx, endKind{addr, logread.Stable}, partkey.Of(topic, partition), epoch)
}

func (e *Ends) ask(ctx context.Context, kind endKind, k partkey.Key, epoch int32) (int64, error) {
	x := &endLook{k: k, epoch: epoch, turn: make(chan struct{}), done: make(chan struct{})}
	if !e.queue(kind, x) {
		select {
		case <-x.done:
			return x.result(ctx, e.pool, kind)
		case <-x.turn:
		case <-ctx.Done():
			if !e.leave(kind, x) {
				e.next(kind) // the turn had just come, and must be passed on
			}
			return 0, context.Cause(ctx)
		}
	}
	list := e.take(kind)
	// The whole line waits for this request, so it must not queue for a connection.
	err := e.pool.Long(ctx, kind.addr, func(c *kconn.Conn) error { return askEnds(ctx, c, kind, list) })
	e.next(kind)
	for _, y := range list {
		if err != nil {
			y.err = errAskAlone
		}
		close(y.done)
	}
	if err != nil && len(list) == 1 {
		return 0, err
	}
	return x.result(ctx, e.pool, kind)
}

// result returns the answer. If the shared request failed, it asks again for this partition alone.
func (x *endLook) result(ctx context.Context, pool *Pool, kind endKind) (off int64, err error) {
	if !errors.Is(x.err, errAskAlone) {
		return x.off, x.err
	}
	err = pool.With(ctx, kind.addr, func(c *kconn.Conn) error {
		off, err = ListOffset(ctx, c, x.k.Topic, x.k.Partition, x.epoch, kind.mark)
		return err
	})
	return off, err
}

// queue adds x to its line, and reports whether x must send a request at once.
func (e *Ends) queue(kind endKind, x *endLook) (first bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	l := e.lines[kind]
	if l == nil {
		l = &endLine{}
		e.lines[kind] = l
	}
	l.waiting = append(l.waiting, x)
	first = !l.asking
	l.asking = true
	return first
}

// take removes the questions for the next request from the line, at most one for each partition.
func (e *Ends) take(kind endKind) (list []*endLook) {
	e.mu.Lock()
	defer e.mu.Unlock()
	l := e.lines[kind]
	seen := map[partkey.Key]bool{}
	var left []*endLook
	for _, x := range l.waiting {
		if seen[x.k] || len(list) == maxLooks {
			left = append(left, x)
			continue
		}
		seen[x.k] = true
		list = append(list, x)
	}
	l.waiting = left
	return list
}

// next passes the turn to the first waiting caller.
func (e *Ends) next(kind endKind) {
	e.mu.Lock()
	defer e.mu.Unlock()
	l := e.lines[kind]
	if len(l.waiting) == 0 {
		delete(e.lines, kind)
		return
	}
	close(l.waiting[0].turn)
}

// leave takes x out of its line. It returns false if x had already been given the turn.
func (e *Ends) leave(kind endKind, x *endLook) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	l := e.lines[kind]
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

// askEnds sends one ListOffsets request for list. It returns the error of the request, and stores each partition's
// result in its element.
func askEnds(ctx context.Context, c *kconn.Conn, kind endKind, list []*endLook) error {
	parts := make([]Target, len(list))
	for i, x := range list {
		parts[i] = Target{Topic: x.k.Topic, Partition: x.k.Partition, Epoch: x.epoch}
	}
	answers, err := logread.Offsets(ctx, c, kind.mark, parts...)
	for i, a := range answers {
		list[i].off = a.Offset
		list[i].err = a.Err
	}
	return err
}

// Waiting returns how many calls of Look wait for the next request to addr.
func (e *Ends) Waiting(addr string, m logread.Which) int { return e.waitingLooks(endKind{addr, m}) }

func (e *Ends) waitingLooks(kind endKind) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	if l := e.lines[kind]; l != nil {
		return len(l.waiting)
	}
	return 0
}

// End is a partition's high watermark, or the reason why it is not known.
type End struct {
	Offset int64
	Err    error
}

// HighWatermarks asks the broker at addr about partitions that it leads, and
// returns one End for each. Unlike [Ends], it shares no request with other callers.
func (p *Pool) HighWatermarks(ctx context.Context, addr string, parts []Target) []End {
	ends := make([]End, 0, len(parts))
	for some := range slices.Chunk(parts, maxLooks) {
		list := make([]*endLook, len(some))
		for i, t := range some {
			list[i] = &endLook{k: partkey.Of(t.Topic, t.Partition), epoch: t.Epoch}
		}
		err := p.Long(ctx, addr, func(c *kconn.Conn) error { return askEnds(ctx, c, endKind{mark: Latest}, list) })
		for _, x := range list {
			if err != nil {
				x.err = err
			}
			ends = append(ends, End{x.off, x.err})
		}
	}
	return ends
}
