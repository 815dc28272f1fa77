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
	PutWithNotes(ctx context.Context, r *ledger.PartitionState, notes ...*ledger.Note) error
	PutAll(ctx context.Context, rs []*ledger.PartitionState) []error
	PutCheckpoints(ctx context.Context, cps []ledger.Checkpoint) error
}

// Store tracks the ledger partitions that this instance has acquired, and writes to them. All engines share one.
type Store struct {
	view   *ledger.View
	writer Writer
	// Healthy is [Owner.Healthy]. While it returns false, the store owns nothing. Set it and Fenced before the first
	// use.
	Healthy func() bool
	// Fenced is called after a fenced ledger partition has been dropped.
	Fenced func(n int32)

	mu    sync.Mutex
	parts map[int32]bool
	lost  map[int32]bool // no longer owned, but their mirrored partitions may still run here
	taken [ledger.Partitions]int64
}

// NewStore returns a store that has acquired nothing yet.
func NewStore(v *ledger.View, w Writer) *Store {
	return &Store{
		view: v, writer: w, Healthy: func() bool { return true }, Fenced: func(int32) {},
		parts: map[int32]bool{}, lost: map[int32]bool{},
	}
}

// Take acquires a ledger partition that the group has assigned to this instance.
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
		return fmt.Errorf("ledger partition %d: its mirrored partitions are still running here: %w", n, ledger.ErrNotAcquired)
	}
	o.parts[n] = true
	o.taken[n]++
	return nil
}

// Tenure counts how often a ledger partition has been taken. While that stays the same, no other owner has come in between.
func (o *Store) Tenure(n int32) int64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.taken[n]
}

func (o *Store) confirmed() error {
	if !o.Healthy() {
		return fmt.Errorf("the group has not confirmed this instance lately: %w", ledger.ErrFenced)
	}
	return nil
}

// Fence drops a ledger partition that another instance writes now. Only Take brings it back, after the group has
// confirmed the assignment.
func (o *Store) Fence(n int32) {
	o.mu.Lock()
	had := o.parts[n]
	delete(o.parts, n)
	if had {
		o.lost[n] = true
	}
	o.mu.Unlock()
	if had {
		o.Fenced(n)
	}
}

// Left returns the ledger partitions that were fenced or are missing from owns, and whose mirrored partitions may still
// run here. Those must end before the next Take, because their state in memory is stale.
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

// Forget drops ledger partitions all at once, so that nothing more is written to them. They can't be taken again before
// Stopped is called.
func (o *Store) Forget(lps map[int32]bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for n := range lps {
		delete(o.parts, n)
		o.lost[n] = true
	}
}

// Stopped records that no mirrored partition of these ledger partitions runs here any more.
func (o *Store) Stopped(lps map[int32]bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for n := range lps {
		if !o.parts[n] {
			delete(o.lost, n)
		}
	}
}

// Has reports whether a ledger partition may be written. It must be acquired and not fenced, and the group must have
// confirmed this instance recently.
func (o *Store) Has(n int32) bool {
	if !o.Healthy() {
		return false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.parts[n]
}

// Mine returns the result of Has for all ledger partitions.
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

// Partition returns the newest ledger entry of a partition, or nil.
func (o *Store) Partition(topic string, p int32) *ledger.Partition { return o.view.Partition(topic, p) }

// Waiting returns the ids of the instances that have not read the newest record of p.
func (o *Store) Waiting(p *ledger.Partition, all bool) []string {
	return ledger.MissingAcks(o.view.Instances(), p, all, time.Now())
}

// OlderInstance reports whether a live instance can't read the newest formats.
func (o *Store) OlderInstance() bool { return !ledger.AllSupportMoves(o.view.Instances(), time.Now()) }

// Clients says where a mirror's clients are.
func (o *Store) Clients(mirror string) ledger.ClientLocation { return o.view.ClientLocation(mirror) }

// Put writes a record. After a failed write it first renews the ledger partition, which reveals whether that write has
// landed. If it has, Put returns [ledger.ErrConflict], and the caller must redo its change on the newest record.
func (o *Store) Put(ctx context.Context, r *ledger.PartitionState) error { return o.PutNoted(ctx, r) }

// PutNoted is like Put, and stores notes with the record as [ledger.Writer.PutWithNotes] does.
func (o *Store) PutNoted(ctx context.Context, r *ledger.PartitionState, notes ...*ledger.Note) error {
	n := ledger.PartitionOf(r.Topic, r.Partition)
	return o.write(ctx, n, func() error { return o.writer.PutWithNotes(ctx, r, notes...) })
}

// PutAll writes many records together, and returns the error for each.
func (o *Store) PutAll(ctx context.Context, rs []*ledger.PartitionState) []error {
	errs := make([]error, len(rs))
	var mine []*ledger.PartitionState
	var at []int
	for i, r := range rs {
		if n := ledger.PartitionOf(r.Topic, r.Partition); !o.Has(n) {
			errs[i] = fmt.Errorf("ledger partition %d: %w", n, ledger.ErrFenced)
			continue
		}
		mine = append(mine, r)
		at = append(at, i)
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

// Checkpoint writes checkpoints, in parallel for each ledger partition that is still owned.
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
		err = o.writer.Renew(ctx, n)
		if err == nil {
			err = put()
		}
	}
	if errors.Is(err, ledger.ErrFenced) {
		o.Fence(n)
	}
	return err
}

// Note returns a note, or nil.
func (o *Store) Note(subject, id string) *ledger.Note { return o.view.Note(subject, id) }
