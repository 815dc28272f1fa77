package ledger

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/internal/network/transit"
)

// Writes that arrive while their ledger partition has a transaction under way share the next one (group commit). A
// transaction costs four round trips and three flushes, regardless of its size. Each write is checked against the view
// when its transaction begins, and the writer holds the partition's turn until the view has read the transaction back.
// All writes in a transaction share its outcome.

// groupBytes bounds a transaction, so that it fits into one batch of a topic
// with Kafka's own max.message.bytes; a larger write goes alone.
const groupBytes = 512 << 10

var errClosed = errors.New("the ledger's writer is closed")

// write holds one caller's entries, which are stored all or not at all.
type write struct {
	ctx     context.Context
	entries []entry
	check   func() error // optional; runs with the turn held, and its error fails only this write

	done chan struct{} // closed when err is set
	err  error
}

func (x *write) size() (n int) {
	for i := range x.entries {
		n += x.entries[i].size()
	}
	return n
}

func (x *write) settle(err error) {
	x.err = err
	close(x.done)
}

// commits are the writes of one ledger partition that wait for a transaction.
type commits struct {
	mu      sync.Mutex
	waiting []*write
	running bool // a goroutine is committing the waiting writes
}

// next removes and returns the writes of the next transaction, in the order of their arrival. If two share a key, the
// later one keeps waiting, so that its check sees the earlier one in the view. If next returns none, the calling
// goroutine must end.
func (c *commits) next() (group []*write) {
	c.mu.Lock()
	defer c.mu.Unlock()
	group = c.take(nil)
	c.running = len(group) > 0
	return group
}

// latecomers removes and returns the writes that can join a transaction which has begun with in.
func (c *commits) latecomers(in []*write) []*write {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.take(in)
}

func (c *commits) take(in []*write) (group []*write) {
	var (
		left []*write
		size int
		full bool
		seen = map[string]bool{}
	)
	for _, x := range in {
		size += x.size()
		for _, e := range x.entries {
			seen[e.key] = true
		}
	}
	for _, x := range c.waiting {
		fits := size == 0 || size+x.size() <= groupBytes
		full = full || !fits // later writes must not overtake one that doesn't fit
		if full || slices.ContainsFunc(x.entries, func(e entry) bool { return seen[e.key] }) {
			left = append(left, x)
		} else {
			group = append(group, x)
			size += x.size()
		}
		for _, e := range x.entries {
			seen[e.key] = true
		}
	}
	c.waiting = left
	return group
}

// drop withdraws a write, and reports whether it was still waiting.
func (c *commits) drop(x *write) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.Index(c.waiting, x)
	if i >= 0 {
		c.waiting = slices.Delete(c.waiting, i, i+1)
	}
	return i >= 0
}

// submit writes entries in the next transaction of ledger partition n, and returns when the view shows them. If ctx
// ends before that transaction begins, nothing is written. If it ends later, the outcome is unknown.
func (w *Writer) submit(ctx context.Context, n int32, check func() error, es ...entry) error {
	x := &write{ctx: ctx, entries: es, check: check, done: make(chan struct{})}
	if err := w.enqueue(n, x); err != nil {
		return err
	}
	return w.settled(n, x)
}

// settled waits for a queued write. It treats the end of the write's context as submit does.
func (w *Writer) settled(n int32, x *write) error {
	ctx := x.ctx
	select {
	case <-x.done:
		return x.err
	case <-ctx.Done():
	}
	if w.parts[n].commits.drop(x) {
		return fmt.Errorf("ledger partition %d: waiting for an earlier write: %w", n, context.Cause(ctx))
	}
	select {
	case <-x.done:
		return x.err
	default:
		return fmt.Errorf("ledger partition %d: %w", n, errors.Join(ErrUnknownOutcome, context.Cause(ctx)))
	}
}

// enqueue queues writes, which share a transaction as far as they fit.
func (w *Writer) enqueue(n int32, xs ...*write) error {
	c := &w.parts[n].commits
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.running {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.life.Err() != nil {
			return fmt.Errorf("ledger partition %d: %w", n, errClosed)
		}
		c.running = true
		w.working.Go(func() { w.work(n) })
	}
	c.waiting = append(c.waiting, xs...)
	return nil
}

// work commits the waiting writes of ledger partition n until none is left.
func (w *Writer) work(n int32) {
	p := &w.parts[n]
	for {
		_, err := w.lock(w.life, n)
		group := p.commits.next()
		if err != nil {
			for _, x := range group {
				x.settle(fmt.Errorf("ledger partition %d: %w", n, errClosed))
			}
		} else {
			w.commitGroup(n, p, group)
			p.unlock()
		}
		if len(group) == 0 {
			return
		}
	}
}

// commitGroup writes a group in one transaction; the turn on n is held.
func (w *Writer) commitGroup(n int32, p *producer, group []*write) {
	in := p.admit(n, group)
	if len(in) == 0 {
		return
	}
	// Give up before the coordinator's timeout, after which the outcome would be unknown.
	inTime, cancel := context.WithTimeoutCause(w.life, TransactionTimeout*4/5, errSlow)
	defer cancel()
	var end int64
	err := together(inTime, in, func(ctx context.Context) error { return w.addPartition(ctx, n, p) })
	if err != nil {
		err = fmt.Errorf("partition %d: begin: %w", n, err)
	} else {
		// Partitions that stop or start together arrive just behind the first one.
		in = append(in, p.admit(n, p.commits.latecomers(in))...)
		err = together(inTime, in, func(ctx context.Context) (err error) {
			end, err = w.store(ctx, n, p, in)
			return err
		})
	}
	if err == nil {
		err = together(w.life, in, func(ctx context.Context) error { return w.readBack(ctx, n, end) })
	}
	p.acquired = err == nil
	p.fenced = errors.Is(err, ErrFenced)
	for _, x := range in {
		x.settle(err)
	}
}

var errSlow = fmt.Errorf("the destination took longer than %v", TransactionTimeout*4/5)

// admit returns the writes that may be stored, and settles the others.
func (p *producer) admit(n int32, group []*write) (in []*write) {
	for _, x := range group {
		err := context.Cause(x.ctx)
		switch {
		case err != nil:
			err = fmt.Errorf("ledger partition %d: waiting for an earlier write: %w", n, err)
		case !p.acquired:
			err = p.refused(n)
		case x.check != nil:
			err = x.check()
		}
		if err != nil {
			x.settle(err)
		} else {
			in = append(in, x)
		}
	}
	return in
}

// store appends the writes to the open transaction and commits it. It returns the offset behind them.
func (w *Writer) store(ctx context.Context, n int32, p *producer, in []*write) (end int64, _ error) {
	var es []entry
	for _, x := range in {
		es = append(es, x.entries...)
	}
	base, err := w.produce(ctx, n, transactional(n, p, es))
	if err != nil {
		return 0, fmt.Errorf("partition %d: produce: %w", n, err)
	}
	if err := w.commit(ctx, n, p); err != nil {
		return 0, fmt.Errorf("partition %d: commit: %w", n, err)
	}
	p.seq += int32(len(es)) // a producer of one partition never reaches 2^31 writes
	return base + int64(len(es)), nil
}

func (w *Writer) readBack(ctx context.Context, n int32, end int64) error {
	ctx, cancel := transit.WithTimeout(ctx, TransactionTimeout) // a marker that never comes must lead to Renew
	defer cancel()
	if err := w.view.WaitFor(ctx, n, end); err != nil {
		return fmt.Errorf("partition %d: written, but not read back: %w", n, errors.Join(ErrUnknownOutcome, err))
	}
	return nil
}

// together runs f with a context that ends with life, or when the contexts of all writes have ended. So one caller that
// gives up doesn't cancel the others.
func together(life context.Context, in []*write, f func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(life)
	defer cancel(nil)
	var here atomic.Int32
	here.Store(int32(len(in)))
	stops := make([]func() bool, len(in))
	for i, x := range in {
		stops[i] = context.AfterFunc(x.ctx, func() {
			if here.Add(-1) == 0 {
				cancel(context.Cause(x.ctx))
			}
		})
	}
	err := f(ctx)
	for _, stop := range stops {
		stop()
	}
	return err
}
