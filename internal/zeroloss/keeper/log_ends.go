package keeper

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/turn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// A log's end never goes back at a broker (KIP-207), and sarama resets a group whose offset lies beyond it. The journal, a topic on the
// destination, has marks that say how far each partition is copied. A front calls its marks the end only if it has made sure after the
// request that no front has shown more (Z17). A front that is idle or can't read the journal helps with a bound: its promise, in the
// source's ledger, to use no marks beyond a position in the journal.

// ends has what that takes.
type ends struct {
	journal, ledger reading
	bounds          atomic.Pointer[otherBounds]
	synced          chan struct{} // the ledger has been read
}

func (e *ends) init() {
	e.synced = make(chan struct{}, 1)
	e.bounds.Store(&otherBounds{Bounds: zeroloss.Bounds{nil}})
	for _, r := range []*reading{&e.journal, &e.ledger} {
		r.wake = make(chan struct{}, 1)
		r.began.Store(&time.Time{})
	}
}

// otherBounds were taken from a view that had all that was written before a time.
type otherBounds struct {
	zeroloss.Bounds
	synced time.Time
}

// reading reads a log to its end on demand. Those who ask meanwhile share the next request.
type reading struct {
	began atomic.Pointer[time.Time] // when the last one that has succeeded did
	wake  chan struct{}
}

// since reports whether all is read that was written before t, and otherwise asks for that.
func (r *reading) since(t time.Time) bool {
	read := r.began.Load().After(t)
	if !read {
		wake(r.wake)
	}
	return read
}

// readingPause lets most answers get their marks instead, and makes a reading later than its question by any clock.
const readingPause = 20 * time.Millisecond

func (r *reading) run(ctx context.Context, read func(context.Context, time.Time) error, done func()) {
	for turn.Wait(ctx, r.wake) && backoff.Sleep(ctx, readingPause) {
		limit, cancel := context.WithTimeout(ctx, requestLimit)
		if began := time.Now(); read(limit, began) == nil {
			r.began.Store(&began)
		}
		cancel()
		done() // after a failure, an answer that still waits asks again
	}
}

// End implements [zeroloss.Gate].
func (k *Keeper) End(n *zeroloss.Need) (end zeroloss.End) {
	if !k.named(n) {
		return end
	}
	// These come before the state and the lifts are read, which are then at least as new.
	others := k.ends.bounds.Load()
	exact := !n.Asked.IsZero()
	current := k.journal.Err() == nil
	synced := true
	if exact {
		// The client asks for the log's end, so both the journal and the ledger must have been read after its request (Z17).
		current = k.ends.journal.since(n.Asked)
		synced = k.ends.ledger.since(n.Asked) && others.synced.After(n.Asked)
	}

	k.journal.Read(func(s *zeroloss.State) {
		if synced && k.front(s).End(n.Key).Known {
			end = others.Highest(s, n.Key)
			switch {
			case !k.mayShow(s) && exact:
				// The client asks for the log's end, but these marks lie beyond this front's bound, on which other fronts rely.
				end.Known = false
			case current:
				// This front reads the journal itself, and has done so after any request for the log's end. So it knows the marks that
				// other fronts may have shown, and a missing bound doesn't matter.
				end.Known = true
			}
		}
	})
	end.Known = end.Known && !outdated(end, k.o.Source.Partition(n.Topic, n.Partition))
	return end
}

// outdated reports whether marks may date from an earlier time in which clients used the source, and so lie below what they have read
// since. The journal keeps those marks until the destination mirrors again. Meanwhile the source was itself a copy, and p is its
// partition's entry in its own ledger, or nil if it never was. Returning clients read the partition before it has failed over, and only the
// failover stores where it ends (Left).
func outdated(end zeroloss.End, p *ledger.Partition) bool {
	if p == nil || p.Record == nil {
		return false
	}
	r := p.Record
	if r.State != epoch.StateStopped {
		return true // The source's partition has not failed over yet, so no end is stored with which to compare the marks.
	}
	// Marks below the offset at which the partition has failed over may date from that earlier time.
	return r.Left != nil && min(end.Safe, end.Stable) < r.Left.Offset
}

// syncJournal and syncLedger serve End until ctx ends. The ledger is needed also beside the journal, because it has the lifts.
func (k *Keeper) syncJournal(ctx context.Context) {
	k.ends.journal.run(ctx, func(ctx context.Context, _ time.Time) error { return k.journal.Sync(ctx) }, k.o.Recheck)
}

func (k *Keeper) syncLedger(ctx context.Context) {
	k.ends.ledger.run(ctx, func(ctx context.Context, t time.Time) error {
		_, err := k.o.Source.Sync(ctx, t) // this only waits: End compares the time with each answer's own, and reads then
		return err
	}, func() { wake(k.ends.synced) })
}

// followBounds reads those of the other fronts until ctx ends.
func (k *Keeper) followBounds(ctx context.Context) {
	fronts := map[string]bool{}
	for backoff.SleepOrWake(ctx, pace, k.ends.synced) {
		now := &otherBounds{synced: *k.ends.ledger.began.Load()}
		if !k.journal.Quiet() { // otherwise one that has left may have shown more
			clear(fronts)
		}
		maps.Copy(fronts, k.registered())
		k.journal.Read(func(s *zeroloss.State) {
			for id := range s.Fronts {
				if _, registered := fronts[id]; !registered {
					fronts[id] = true
				}
			}
		})
		for _, i := range k.o.Source.Instances() { // an earlier release may have taken a bound's id over
			fronts[i.ID] = fronts[i.ID] && i.SupportsBounds()
		}
		delete(fronts, k.o.ID)
		for _, id := range slices.Sorted(maps.Keys(fronts)) {
			var b *zeroloss.Bound
			if fronts[id] {
				b, _ = boundNote.Shared(k.o.Source, k.noteID(id)) // one that can't be read promises nothing
			}
			now.Bounds = append(now.Bounds, b)
		}
		if was := k.ends.bounds.Swap(now); !was.synced.Equal(now.synced) || !slices.Equal(was.Bounds, now.Bounds) {
			k.o.Recheck()
		}
	}
}
