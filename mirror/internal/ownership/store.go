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

// Writer is the part of [ledger.Writer] that a [Store] uses to acquire partitions of the ledger topic, and to write entries to them.
type Writer interface {
	Acquire(ctx context.Context, n int32) error
	Renew(ctx context.Context, n int32) error
	PutWithNotes(ctx context.Context, r *ledger.PartitionState, notes ...*ledger.Note) error
	PutAll(ctx context.Context, rs []*ledger.PartitionState) []error
	PutCheckpoints(ctx context.Context, cps []ledger.Checkpoint) error
}

// Store tracks which partitions of the ledger topic this instance has acquired, and writes ledger entries only to those. All mirrors of the
// instance share one Store.
type Store struct {
	view   *ledger.View
	writer Writer
	// Healthy reports whether the consumer group has recently confirmed this instance ([GroupMember.Healthy]). While it returns false, the
	// store owns nothing. Set Healthy and Fenced before the first use.
	Healthy func() bool
	// Fenced is called when Kafka has fenced this instance as the writer of ledger partition n. By then, the store no longer counts n as
	// owned.
	Fenced func(n int32)

	mu           sync.Mutex
	parts        map[int32]bool
	lost         map[int32]bool // ledger partitions that are no longer owned, but whose mirrored partitions may still run on this instance
	acquisitions [ledger.Partitions]int64
}

// NewStore returns a store that has acquired nothing yet.
func NewStore(v *ledger.View, w Writer) *Store {
	return &Store{
		view: v, writer: w, Healthy: func() bool { return true }, Fenced: func(int32) {},
		parts: map[int32]bool{}, lost: map[int32]bool{},
	}
}

// Acquire makes this instance the writer of ledger partition n, and fences the former writer. The instances' consumer group must have
// assigned n to this instance.
func (o *Store) Acquire(ctx context.Context, n int32) error {
	if o.Has(n) {
		return nil
	}
	for _, f := range []func() error{o.checkHealthy, func() error { return o.writer.Acquire(ctx, n) }, o.checkHealthy} {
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
	o.acquisitions[n]++
	return nil
}

// Acquisitions returns how often this instance has acquired a ledger partition. While the count stays the same, no other instance has owned
// the partition in between.
func (o *Store) Acquisitions(n int32) int64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.acquisitions[n]
}

func (o *Store) checkHealthy() error {
	if !o.Healthy() {
		return fmt.Errorf("the group has not confirmed this instance lately: %w", ledger.ErrFenced)
	}
	return nil
}

// Fence marks ledger partition n as no longer owned, because another instance now writes it. To own n again, the instance must call
// Acquire, after the instances' consumer group has confirmed the assignment.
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

// Lost returns the ledger partitions that this instance has acquired but no longer owns. Either Kafka has fenced the instance, or they are
// not in the current assignment, which the caller passes as owns.
//
// The instance may still be mirroring the partitions whose states are stored there. That mirroring must end before the next Acquire,
// because its state in memory is stale.
func (o *Store) Lost(owns []int32) map[int32]bool {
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

// Forget drops several ledger partitions at once, so that nothing more is written to them. They can't be acquired again until MarkEnded is
// called.
func (o *Store) Forget(lps map[int32]bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for n := range lps {
		delete(o.parts, n)
		o.lost[n] = true
	}
}

// MarkEnded declares that this instance has ceased to mirror all partitions whose states are stored in the given ledger partitions. These
// ledger partitions may then be acquired again.
func (o *Store) MarkEnded(lps map[int32]bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for n := range lps {
		if !o.parts[n] {
			delete(o.lost, n)
		}
	}
}

// Has reports whether this instance may write to a ledger partition. The instance must have acquired the partition, and Kafka must not have
// fenced the instance since. A heartbeat to the instances' consumer group must also have succeeded recently.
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

// Waiting returns the ids of the instances that have not yet applied the newest state of p from the ledger.
func (o *Store) Waiting(p *ledger.Partition, all bool) []string {
	return ledger.MissingAcks(o.view.Instances(), p, all, time.Now())
}

// HasOlderInstance reports whether any running instance is too old to read the newest ledger formats.
func (o *Store) HasOlderInstance() bool {
	return !ledger.AllSupportMoves(o.view.Instances(), time.Now())
}

// ClientLocation returns which cluster a mirror's clients use.
func (o *Store) ClientLocation(mirror string) ledger.ClientLocation {
	return o.view.ClientLocation(mirror)
}

// Put writes a partition's state to the ledger. An earlier write that returned an error may still have been stored. So after such an error,
// Put first renews the transactional producer, which settles the outcome of that write. If the write was stored, Put returns
// [ledger.ErrConflict], and the caller must redo its change on the newest state.
func (o *Store) Put(ctx context.Context, r *ledger.PartitionState) error {
	return o.PutWithNotes(ctx, r)
}

// PutWithNotes is like Put, but also stores further ledger entries (notes) together with the partition's state.
func (o *Store) PutWithNotes(ctx context.Context, r *ledger.PartitionState, notes ...*ledger.Note) error {
	n := ledger.PartitionOf(r.Topic, r.Partition)
	return o.write(ctx, n, func() error { return o.writer.PutWithNotes(ctx, r, notes...) })
}

// PutAll writes the states of many partitions together, and returns an error for each state.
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

// Checkpoint writes mirroring positions (checkpoints) to the ledger, in parallel for each ledger partition that is still owned.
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

// Note returns a note from the ledger, or nil.
func (o *Store) Note(subject, id string) *ledger.Note { return o.view.Note(subject, id) }
