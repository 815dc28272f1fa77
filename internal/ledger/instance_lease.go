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

// MissingAcks returns the ids of the instances that have not yet acknowledged a partition's newest state. Such an instance has not read
// that state from the ledger, or still has earlier client writes in flight.
//
// An instance whose lease ended more than [timing.LateWrite] ago is normally left out. Pass true to include such instances too. Callers do
// that for topics that are mirrored with unclean_leader_election.
func MissingAcks(instances []*Instance, p *Partition, all bool, now time.Time) []string {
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

// RegistrarOptions configures a [Registrar], which keeps this instance registered in the ledger. ID, View and Writer are required.
type RegistrarOptions struct {
	ID, Version, Address string
	Mirrors              map[string]map[string]string // the value for [Instance.Mirrors]
	View                 *View
	Writer               *Writer
	// Drain returns when every client write that was forwarded before the call has got its response or has lost its connection. Drain may
	// be nil if the instance forwards no writes.
	Drain func(context.Context) error
	// Promise lets the other instances forget this one when it has been silent for long. If it is nil, only an operator can do that.
	Promise *Promise
	Lease   time.Duration // defaults to the View's lease
	Logger  *slog.Logger
}

// Registrar keeps this instance registered in the ledger. It regularly rewrites the instance's entry, to renew the lease and to report how
// far the instance has read the ledger.
type Registrar struct {
	o              RegistrarOptions
	self           Instance
	mirrors        atomic.Pointer[map[string]map[string]string]
	keepRegistered atomic.Bool
	terms          termKeeper
}

// KeepRegistered makes Run leave the instance's entries in the ledger when Run returns, so that switches go on waiting for the instance.
func (r *Registrar) KeepRegistered() { r.keepRegistered.Store(true) }

// SetMirrors sets [Instance.Mirrors] for the next renewals.
func (r *Registrar) SetMirrors(m map[string]map[string]string) { r.mirrors.Store(&m) }

// NewRegistrar returns a Registrar, which writes nothing until Run is called.
func NewRegistrar(o RegistrarOptions) *Registrar {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	o.Lease = cmp.Or(o.Lease, o.View.opts.Lease)
	if o.Drain == nil {
		o.Drain = func(context.Context) error { return nil }
	}
	return &Registrar{
		o: o,
		self: Instance{
			ID:               o.ID,
			Version:          o.Version,
			Address:          o.Address,
			Mirrors:          o.Mirrors,
			Started:          time.Now().UTC(),
			supportsMoves:    true,
			supportsPrepared: true,
			promises:         o.Promise != nil,
		},
		terms: termKeeper{id: o.ID, view: o.View, promise: o.Promise},
	}
}

// Run registers the instance once the ledger has been read to its end. The registration expires unless it is renewed, so Run keeps
// rewriting it. Each rewrite reports how far the instance has read the ledger. Run rewrites early after reading an entry that all instances
// must acknowledge, such as a truncation.
//
// When ctx ends, Run deregisters the instance, and [View.Fresh] becomes false. Run returns [ErrForgotten] if the other instances may
// have forgotten this one. The instance then stays registered, and must start over.
func (r *Registrar) Run(ctx context.Context) error {
	if err := r.o.View.WaitReady(ctx); err != nil {
		return nil
	}
	defer r.deregister(ctx)
	every := r.o.Lease / 3
	for ctx.Err() == nil {
		wait, least := every, minRenewInterval
		if err := r.renew(ctx); err != nil && ctx.Err() == nil {
			r.o.Logger.Warn("this instance's record in the ledger is not renewed: mirror topics are refused when its lease ends",
				"instance", r.o.ID, "err", err)
			wait = min(every, time.Second)
			least = 200 * time.Millisecond
		}
		if !backoff.Sleep(ctx, least) {
			break
		}
		if err := r.pause(ctx, wait); err != nil {
			// The instance's fronts still run, and may write acknowledgements. Without the entry, nobody could remove those.
			r.KeepRegistered()
			return err
		}
	}
	return nil
}

// pause waits until the next renewal is due, but no longer than limit. Meanwhile, it reads the earlier renewals back.
func (r *Registrar) pause(ctx context.Context, limit time.Duration) (err error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	r.o.View.Until(ctx, func() bool {
		err = r.terms.readBack(r.o.Lease)
		return err != nil || r.ackNeeded() || r.terms.entryRemoved()
	})
	return err
}

// minRenewInterval is the shortest time between two writes of the instance's ledger entry.
const minRenewInterval = 20 * time.Millisecond

// ackNeeded reports whether this instance has read a ledger entry that it must acknowledge and has not acknowledged yet.
func (r *Registrar) ackNeeded() bool {
	if len(r.self.Applied) == 0 {
		return false
	}
	v := r.o.View
	v.mu.Lock()
	defer v.mu.Unlock()
	for n := range v.parts {
		if r.self.Applied[n] <= v.parts[n].ackRequiredOffset {
			return true
		}
	}
	return false
}

// renew rewrites the instance's registration with a later expiry time, and reports in it how far the instance has read the ledger. The
// report promises that no client write that was forwarded under older entries is still in flight (H10). So renew first remembers the ledger
// offsets, then waits for the writes in flight, and then reports the remembered offsets.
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
		// Client writes are still in flight, so the instance can't report yet that it has read the ledger further. Renew only the lease.
		r.o.Logger.Warn("client writes forwarded before are not answered yet", "instance", r.o.ID, "err", err)
	} else {
		next.Applied = applied
	}
	began := time.Now()
	until := began.Add(r.o.Lease)
	next.Lease = until.UTC()
	next.ServesUntil = until.UTC()
	wctx, cancel := context.WithTimeout(ctx, r.o.Lease/2)
	defer cancel()
	if err := r.put(wctx, &next, began); err != nil {
		return fmt.Errorf("instance %s: %w", r.o.ID, err)
	}
	r.self = next
	// until has a monotonic clock reading, so setting the system clock can't extend the lease.
	v.ServeUntil(until)
	return nil
}

// put writes the instance's entry. If the instance keeps a [Promise], put also writes its term where that is needed.
func (r *Registrar) put(ctx context.Context, i *Instance, began time.Time) error {
	if r.o.Promise == nil {
		return r.o.Writer.PutInstance(ctx, i)
	}
	notes := r.terms.prepare(began)
	if err := r.o.Writer.putInstanceAfter(ctx, notes, i); err != nil {
		return err
	}
	r.terms.written(began, notes)
	return nil
}

func (r *Registrar) deregister(ctx context.Context) {
	r.o.View.ServeUntil(time.Now())
	if r.keepRegistered.Load() {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second)
	defer cancel()
	if err := r.o.Writer.DeleteInstance(ctx, r.o.ID); err != nil {
		r.o.Logger.Warn("this instance's record is left in the ledger: other instances will wait for its lease to end",
			"instance", r.o.ID, "err", err)
	}
}
