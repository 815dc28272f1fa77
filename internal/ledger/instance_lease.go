package ledger

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// Waiting returns the ids of the instances that have not applied the partition's newest record, or still have earlier
// client writes in flight. It skips an instance whose lease and [timing.LateWrite] have run out, unless all is set. The
// support for unclean elections sets it.
func Waiting(instances []*Instance, p *Partition, all bool, now time.Time) []string {
	n := PartitionOf(p.Topic, p.Partition)
	var ids []string
	for _, i := range instances {
		if len(i.Applied) == Partitions && i.Applied[n] > p.RecordOffset {
			continue
		}
		if all || now.Before(latest(i.Lease, i.ServesUntil).Add(timing.LateWrite)) {
			ids = append(ids, i.ID)
		}
	}
	return ids
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// RegistrarOptions configures a [Registrar]. ID, View and Writer are required.
type RegistrarOptions struct {
	ID, Version, Address string
	Mirrors              map[string]map[string]string // [Instance.Mirrors]
	View                 *View
	Writer               *Writer
	// Drain returns when every client write that was forwarded before the call has been answered or has lost its
	// connection. It may be nil if the instance forwards no writes.
	Drain  func(context.Context) error
	Lease  time.Duration // default: the view's
	Logger *slog.Logger
}

// Registrar maintains this instance's ledger entry, which holds its lease and the offsets that it has applied.
type Registrar struct {
	o       RegistrarOptions
	self    Instance
	mirrors atomic.Pointer[map[string]map[string]string]
	stay    atomic.Bool
}

// Stay makes Run leave the instance's entries in the ledger at its end, so that switches go on waiting for it.
func (r *Registrar) Stay() { r.stay.Store(true) }

// SetMirrors sets [Instance.Mirrors] for the next renewals.
func (r *Registrar) SetMirrors(m map[string]map[string]string) { r.mirrors.Store(&m) }

// NewRegistrar returns a registrar, which writes nothing until Run.
func NewRegistrar(o RegistrarOptions) *Registrar {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	o.Lease = cmp.Or(o.Lease, o.View.opts.Lease)
	if o.Drain == nil {
		o.Drain = func(context.Context) error { return nil }
	}
	return &Registrar{
		o: o,
		self: Instance{
			ID:       o.ID,
			Version:  o.Version,
			Address:  o.Address,
			Mirrors:  o.Mirrors,
			Started:  time.Now().UTC(),
			moves:    true,
			prepares: true,
		},
	}
}

// Run registers the instance when the view is ready, renews its lease, and acknowledges the records that owners wait
// for. When ctx ends it deregisters the instance, and the view stops being fresh.
func (r *Registrar) Run(ctx context.Context) error {
	if err := r.o.View.WaitReady(ctx); err != nil {
		return nil
	}
	defer r.deregister(ctx)
	every := r.o.Lease / 3
	for ctx.Err() == nil {
		wait, least := every, minRenew
		if err := r.renew(ctx); err != nil && ctx.Err() == nil {
			r.o.Logger.Warn("this instance's record in the ledger is not renewed: mirror topics are refused when its lease ends",
				"instance", r.o.ID, "err", err)
			wait = min(every, time.Second)
			least = 200 * time.Millisecond
		}
		if backoff.Sleep(ctx, least) {
			pause, cancel := context.WithTimeout(ctx, wait)
			r.o.View.Until(pause, r.due)
			cancel()
		}
	}
	return nil
}

// minRenew bounds how often the record is written.
const minRenew = 20 * time.Millisecond

// due reports whether the view has applied a record that still needs this instance's acknowledgement.
func (r *Registrar) due() bool {
	if len(r.self.Applied) == 0 {
		return false
	}
	v := r.o.View
	v.mu.Lock()
	defer v.mu.Unlock()
	for n := range v.parts {
		if r.self.Applied[n] <= v.parts[n].awaited {
			return true
		}
	}
	return false
}

// renew writes the entry with a new lease. It acknowledges only offsets that the view had applied before the drain
// began.
func (r *Registrar) renew(ctx context.Context) error {
	v := r.o.View
	applied := make([]int64, Partitions)
	v.mu.Lock()
	for n := range applied {
		if st := &v.parts[n]; st.loading == nil {
			applied[n] = st.position
		}
	}
	v.mu.Unlock()
	next := r.self
	if m := r.mirrors.Load(); m != nil {
		next.Mirrors = *m
	}
	dctx, cancel := context.WithTimeout(ctx, r.o.Lease/3)
	err := r.o.Drain(dctx)
	cancel()
	if err != nil {
		// The lease is renewed all the same; the acknowledgement comes later.
		r.o.Logger.Warn("client writes forwarded before are not answered yet", "instance", r.o.ID, "err", err)
	} else {
		next.Applied = applied
	}
	until := time.Now().Add(r.o.Lease)
	next.Lease = until.UTC()
	next.ServesUntil = until.UTC()
	wctx, cancel := context.WithTimeout(ctx, r.o.Lease/2)
	defer cancel()
	if err := r.o.Writer.PutInstance(wctx, &next); err != nil {
		return fmt.Errorf("instance %s: %w", r.o.ID, err)
	}
	r.self = next
	// Monotonic: a clock that is set does not stretch it.
	v.ServeUntil(until)
	return nil
}

func (r *Registrar) deregister(ctx context.Context) {
	r.o.View.ServeUntil(time.Now())
	if r.stay.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
	defer cancel()
	if err := r.o.Writer.DeleteInstance(ctx, r.o.ID); err != nil {
		r.o.Logger.Warn("this instance's record is left in the ledger: other instances will wait for its lease to end",
			"instance", r.o.ID, "err", err)
	}
}
