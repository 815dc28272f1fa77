package ledger

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
)

// Writes that arrive while their ledger partition has a transaction in progress share the next transaction (group commit). A transaction
// costs four round trips and three flushes, regardless of its size. All writes in a transaction share its outcome.
//
// When a transaction begins, a write is refused if it was derived from an outdated partition state. That check uses the instance's copy of
// the ledger. So the next transaction on the same ledger partition waits until this one has been read back into that copy.

// maxTxnBytes limits the size of a transaction, so that it fits into one batch under Kafka's default max.message.bytes. A larger write gets
// a transaction of its own.
const maxTxnBytes = 512 << 10

var errClosed = errors.New("the ledger's writer is closed")

// pendingWrite is one caller's request to store entries in the ledger. It waits in a queue for the next transaction, and then carries the
// result back to the caller. Either all of its entries are stored, or none.
type pendingWrite struct {
	ctx     context.Context
	entries []entry
	check   func() error // check is optional, and runs while the producer's lock is held. An error from check fails only this write.

	done chan struct{} // closed when err is set
	err  error
}

func (x *pendingWrite) size() (n int) {
	for i := range x.entries {
		n += x.entries[i].size()
	}
	return n
}

func (x *pendingWrite) finish(err error) {
	x.err = err
	close(x.done)
}

// commitQueue is the queue of writes that wait for the next transaction of one ledger partition, so that several writes can share a
// transaction.
type commitQueue struct {
	mu      sync.Mutex
	waiting []*pendingWrite
	running bool // a goroutine is committing the waiting writes
}

// next removes and returns the writes for the next transaction, in the order of their arrival. If two writes have the same key, the later
// write stays queued, so that it is checked against the result of the earlier write. If next returns no writes, the calling goroutine must
// end.
func (c *commitQueue) next() (group []*pendingWrite) {
	c.mu.Lock()
	defer c.mu.Unlock()
	group = c.take(nil)
	c.running = len(group) > 0
	return group
}

// takeJoining removes and returns the queued writes that can be added to an open transaction. Its argument lists the writes that the
// transaction already has. A write can be added if it fits within maxTxnBytes, and shares no key with an earlier write.
func (c *commitQueue) takeJoining(in []*pendingWrite) []*pendingWrite {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.take(in)
}

func (c *commitQueue) take(in []*pendingWrite) (group []*pendingWrite) {
	var (
		stillWaiting []*pendingWrite
		size         int
		full         bool
		seen         = map[string]bool{}
	)
	for _, x := range in {
		size += x.size()
		for _, e := range x.entries {
			seen[e.key] = true
		}
	}
	for _, x := range c.waiting {
		fits := size == 0 || size+x.size() <= maxTxnBytes
		full = full || !fits // later writes must not overtake a write that doesn't fit
		if full || slices.ContainsFunc(x.entries, func(e entry) bool { return seen[e.key] }) {
			stillWaiting = append(stillWaiting, x)
		} else {
			group = append(group, x)
			size += x.size()
		}
		for _, e := range x.entries {
			seen[e.key] = true
		}
	}
	c.waiting = stillWaiting
	return group
}

// withdraw removes a write from the queue, and reports whether the write was still queued.
func (c *commitQueue) withdraw(x *pendingWrite) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.Index(c.waiting, x)
	if i >= 0 {
		c.waiting = slices.Delete(c.waiting, i, i+1)
	}
	return i >= 0
}

// submit writes entries in the next transaction of ledger partition n, and returns when this instance has read them back. If ctx ends
// before that transaction begins, nothing is written. If ctx ends later, the outcome is unknown.
func (w *Writer) submit(ctx context.Context, n int32, check func() error, es ...entry) error {
	x := &pendingWrite{ctx: ctx, entries: es, check: check, done: make(chan struct{})}
	if err := w.enqueue(n, x); err != nil {
		return err
	}
	return w.awaitWrite(n, x)
}

// awaitWrite waits for the result of a queued write. If the write's context ends while the write is still queued, the write is withdrawn.
// If the context ends later, the outcome may be unknown.
func (w *Writer) awaitWrite(n int32, x *pendingWrite) error {
	ctx := x.ctx
	select {
	case <-x.done:
		return x.err
	case <-ctx.Done():
	}
	if w.parts[n].queue.withdraw(x) {
		return fmt.Errorf("ledger partition %d: waiting for an earlier write: %w", n, context.Cause(ctx))
	}
	if errors.Is(ctx.Err(), context.Canceled) {
		// The caller is being stopped, and a successor may read the ledger next. It would take a write that lands later for another
		// instance's. The transaction normally ends within milliseconds.
		select {
		case <-x.done:
		case <-time.After(abandonedGrace):
		}
	}
	select {
	case <-x.done:
		return x.err
	default:
		return fmt.Errorf("ledger partition %d: %w", n, errors.Join(ErrUnknownOutcome, context.Cause(ctx)))
	}
}

// enqueue queues writes, which share a transaction as far as they fit.
func (w *Writer) enqueue(n int32, xs ...*pendingWrite) error {
	c := &w.parts[n].queue
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.running {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.closeCtx.Err() != nil {
			return fmt.Errorf("ledger partition %d: %w", n, errClosed)
		}
		c.running = true
		w.committers.Go(func() { w.commitLoop(n) })
	}
	c.waiting = append(c.waiting, xs...)
	return nil
}

// commitLoop commits the queued writes of ledger partition n until the queue is empty.
func (w *Writer) commitLoop(n int32) {
	p := &w.parts[n]
	for {
		_, err := w.lock(w.closeCtx, n)
		group := p.queue.next()
		if err != nil {
			for _, x := range group {
				x.finish(fmt.Errorf("ledger partition %d: %w", n, errClosed))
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

// commitGroup stores a group of writes in one transaction. The caller holds p's lock.
func (w *Writer) commitGroup(n int32, p *producer, group []*pendingWrite) {
	in := p.admit(n, group)
	if len(in) == 0 {
		return
	}
	// Give up before the coordinator's timeout, after which the outcome would be unknown.
	inTime, cancel := context.WithTimeoutCause(w.closeCtx, TransactionTimeout*4/5, errSlow)
	defer cancel()
	var end int64
	in, err := w.begin(inTime, n, p, in)
	if len(in) == 0 {
		return
	}
	if err != nil {
		err = fmt.Errorf("partition %d: begin: %w", n, err)
	} else {
		// When many partitions fail over or fail back together, their writes arrive just after the first one. Let those writes join this
		// transaction.
		in = append(in, p.admit(n, p.queue.takeJoining(in))...)
		err = runWithSharedContext(inTime, in, func(ctx context.Context) (err error) {
			end, err = w.produceAndCommit(ctx, n, p, in)
			return err
		})
	}
	if err == nil {
		err = runWithSharedContext(w.closeCtx, in, func(ctx context.Context) error { return w.readBack(ctx, n, end) })
	}
	p.acquired = err == nil
	p.fenced = errors.Is(err, ErrFenced)
	for _, x := range in {
		x.finish(err)
	}
}

// begin begins the transaction for the given writes, and returns those that still wait for their result.
func (w *Writer) begin(ctx context.Context, n int32, p *producer, in []*pendingWrite) ([]*pendingWrite, error) {
	addPartition := func(ctx context.Context) error { return w.addPartition(ctx, n, p) }
	err := runWithSharedContext(ctx, in, addPartition)
	if !errors.Is(err, kerr.InvalidProducerIDMapping) {
		return in, err
	}

	// The coordinator forgets a transactional id that was idle for transactional.id.expiration.ms, which is usual on a quiet standby. It
	// refuses the renewal if another writer has the id now.
	err = runWithSharedContext(ctx, in, func(ctx context.Context) error { return w.acquireLocked(ctx, n, p, p.id, p.epoch) })
	if err != nil {
		return in, err
	}
	// Another writer may have come and gone before the id expired, so check the writes against the entries that were read just now.
	in = p.admit(n, in)
	if len(in) == 0 {
		return nil, nil
	}
	return in, runWithSharedContext(ctx, in, addPartition)
}

var errSlow = fmt.Errorf("the destination took longer than %v", TransactionTimeout*4/5)

// admit returns the writes that may be stored, and fails the other writes.
func (p *producer) admit(n int32, group []*pendingWrite) (in []*pendingWrite) {
	for _, x := range group {
		err := context.Cause(x.ctx)
		switch {
		case err != nil:
			err = fmt.Errorf("ledger partition %d: waiting for an earlier write: %w", n, err)
		case !p.acquired:
			err = p.notAcquiredError(n)
		case x.check != nil:
			err = x.check()
		}
		if err != nil {
			x.finish(err)
		} else {
			in = append(in, x)
		}
	}
	return in
}

// produceAndCommit appends the writes to the open transaction and commits it. It returns the offset after the last entry.
func (w *Writer) produceAndCommit(ctx context.Context, n int32, p *producer, in []*pendingWrite) (end int64, _ error) {
	var es []entry
	for _, x := range in {
		es = append(es, x.entries...)
	}
	base, err := w.produce(ctx, n, transactionalBatch(n, p, es))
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
	// If the commit marker never arrives, the write must time out, so that the caller acquires the ledger partition again with Renew.
	ctx, cancel := transit.WithTimeout(ctx, TransactionTimeout)
	defer cancel()
	if err := w.view.WaitFor(ctx, n, end); err != nil {
		return fmt.Errorf("partition %d: written, but not read back: %w", n, errors.Join(ErrUnknownOutcome, err))
	}
	return nil
}

// abandonedGrace is how long a transaction goes on after all its callers have given up. A transaction that stayed open would hide all later
// entries of its ledger partition, among them the instances' leases, until the coordinator's timeout.
const abandonedGrace = time.Second

// runWithSharedContext runs f with a context that ends when parent ends, or a moment after the contexts of all writes have ended. So one
// caller that gives up doesn't cancel the other callers' writes.
func runWithSharedContext(parent context.Context, in []*pendingWrite, f func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(parent)
	defer cancel(nil)
	var remaining atomic.Int32
	remaining.Store(int32(len(in)))
	stops := make([]func() bool, len(in))
	for i, x := range in {
		stops[i] = context.AfterFunc(x.ctx, func() {
			if remaining.Add(-1) == 0 && backoff.Sleep(ctx, abandonedGrace) {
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
