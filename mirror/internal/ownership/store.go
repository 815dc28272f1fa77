package ownership

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// Writer is the part of [ledger.Writer] that a [Store] uses.
type Writer interface {
	Acquire(ctx context.Context, n int32) error
	Renew(ctx context.Context, n int32) error
	Put(ctx context.Context, r *ledger.Record) error
	PutAll(ctx context.Context, rs []*ledger.Record) []error
	PutCheckpoints(ctx context.Context, cps []ledger.Checkpoint) error
}

// owned is which ledger partitions this instance owns and has acquired, and
// the way to write them: the Store of all engines.
type Store struct {
	view   *ledger.View
	writer Writer
	// healthy is Owner.Healthy: what is ours is ours only while it says so.
	Healthy func() bool
	// fenced is told of each fence, after the ledger partition has been dropped.
	Fenced func(n int32)

	mu    sync.Mutex
	parts map[int32]bool
	lost  map[int32]bool // not ours any more, what is theirs may still run here
}

// NewStore returns a store that has acquired nothing yet.
func NewStore(v *ledger.View, w Writer) *Store {
	return &Store{
		view: v, writer: w, Healthy: func() bool { return true }, Fenced: func(int32) {},
		parts: map[int32]bool{}, lost: map[int32]bool{},
	}
}

// take acquires a ledger partition that the group gave to us.
func (o *Store) Take(ctx context.Context, n int32) error {
	if o.Has(n) {
		return nil
	}
	for _, f := range []func() error{o.confirmed, func() error { return o.writer.Acquire(ctx, n) }, o.confirmed} {
		if err := f(); err != nil {
			return fmt.Errorf("ledger partition %d: %w", n, err)
		}
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.lost[n] {
		return fmt.Errorf("ledger partition %d: what ran here has not stopped yet: %w", n, ledger.ErrNotAcquired)
	}
	o.parts[n] = true
	return nil
}

func (o *Store) confirmed() error {
	if !o.Healthy() {
		return fmt.Errorf("the group has not confirmed this instance lately: %w", ledger.ErrFenced)
	}
	return nil
}

// fence forgets a ledger partition that another instance writes now. It comes
// back only by take, once the group has confirmed that it is ours after all.
func (o *Store) Fence(n int32) {
	o.mu.Lock()
	had := o.parts[n]
	delete(o.parts, n)
	o.lost[n] = o.lost[n] || had
	o.mu.Unlock()
	if had {
		o.Fenced(n)
	}
}

// left are the ledger partitions that are not among owns, or were fenced, while
// what is theirs may still run here. It has to stop before they are taken again,
// as it goes by what it has in memory.
func (o *Store) Left(owns []int32) map[int32]bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	l := maps.Clone(o.lost)
	for n := range o.parts {
		if !slices.Contains(owns, n) {
			l[n] = true
		}
	}
	return l
}

// forget drops ledger partitions, all at once: nothing more is written there.
// They can't be taken again before stopped.
func (o *Store) Forget(lps map[int32]bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for n := range lps {
		delete(o.parts, n)
		o.lost[n] = true
	}
}

// writeStopped says that nothing of the ledger partitions runs here any more.
func (o *Store) Stopped(lps map[int32]bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for n := range lps {
		if !o.parts[n] {
			delete(o.lost, n)
		}
	}
}

// has tells whether a ledger partition may be written: acquired, not fenced
// since, and the group has confirmed this instance lately.
func (o *Store) Has(n int32) bool {
	if !o.Healthy() {
		return false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.parts[n]
}

// mine is has for all ledger partitions, as it is now.
func (o *Store) Mine() (m [ledger.Partitions]bool) {
	if !o.Healthy() {
		return m
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for n := range o.parts {
		m[n] = true
	}
	return m
}

// List returns the acquired ledger partitions in no order, even while Healthy is false.
func (o *Store) List() []int32 {
	o.mu.Lock()
	defer o.mu.Unlock()
	out := make([]int32, 0, len(o.parts))
	for n := range o.parts {
		out = append(out, n)
	}
	return out
}

// Partition implements Store.
func (o *Store) Partition(topic string, p int32) *ledger.Partition { return o.view.Partition(topic, p) }

// Waiting implements Store.
func (o *Store) Waiting(p *ledger.Partition, all bool) []string {
	return ledger.Waiting(o.view.Instances(), p, all, time.Now())
}

// olderInstance reports whether a live instance can't read the newest formats.
func (o *Store) OlderInstance() bool { return !ledger.AllServeMoves(o.view.Instances(), time.Now()) }

// Put implements Store. A write of ours that failed leaves the ledger partition
// not acquired; it is renewed here, which also brings in a write whose outcome
// was unknown: then the answer is ErrConflict, and the caller makes its change
// from the newest record.
func (o *Store) Put(ctx context.Context, r *ledger.Record) error {
	n := ledger.PartitionOf(r.Topic, r.Partition)
	return o.write(ctx, n, func() error { return o.writer.Put(ctx, r) })
}

// PutAll is Put for many records, which go together.
func (o *Store) PutAll(ctx context.Context, rs []*ledger.Record) []error {
	errs := make([]error, len(rs))
	var mine []*ledger.Record
	var at []int
	for i, r := range rs {
		if n := ledger.PartitionOf(r.Topic, r.Partition); !o.Has(n) {
			errs[i] = fmt.Errorf("ledger partition %d: %w", n, ledger.ErrFenced)
			continue
		}
		mine, at = append(mine, r), append(at, i)
	}
	for j, err := range o.writer.PutAll(ctx, mine) {
		switch {
		case errors.Is(err, ledger.ErrFenced):
			o.Fence(ledger.PartitionOf(mine[j].Topic, mine[j].Partition))
		case errors.Is(err, ledger.ErrNotAcquired):
			err = o.Put(ctx, mine[j])
		}
		errs[at[j]] = err
	}
	return errs
}

// checkpoint writes checkpoints of any ledger partitions that are still ours.
func (o *Store) Checkpoint(ctx context.Context, cps []ledger.Checkpoint) error {
	by := map[int32][]ledger.Checkpoint{}
	for _, cp := range cps {
		n := ledger.PartitionOf(cp.Topic, cp.Partition)
		by[n] = append(by[n], cp)
	}
	var wg sync.WaitGroup
	var mu sync.Mutex
	var errs []error
	for n, list := range by {
		wg.Go(func() {
			if err := o.write(ctx, n, func() error { return o.writer.PutCheckpoints(ctx, list) }); err != nil {
				mu.Lock()
				defer mu.Unlock()
				errs = append(errs, fmt.Errorf("checkpoints of ledger partition %d: %w", n, err))
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (o *Store) write(ctx context.Context, n int32, put func() error) error {
	if !o.Has(n) {
		return fmt.Errorf("ledger partition %d: %w", n, ledger.ErrFenced)
	}
	err := put()
	if errors.Is(err, ledger.ErrNotAcquired) && !errors.Is(err, ledger.ErrFenced) {
		if err = o.writer.Renew(ctx, n); err == nil {
			err = put()
		}
	}
	if errors.Is(err, ledger.ErrFenced) {
		o.Fence(n)
	}
	return err
}
