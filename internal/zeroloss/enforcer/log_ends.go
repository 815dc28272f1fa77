package enforcer

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// Clients expect that a log's end offset never goes back (KIP-207). For example, sarama resets a group whose offset lies beyond the end.
// Fronts show the end of the copy as the log's end, and each front reads that offset from the zero-loss journal at its own pace. So before
// a front responds to a request for the end offset, it makes sure that no other front has shown a higher one (Z17).
//
// Normally the front does so by reading the journal to its end. If that is impossible, it needs to know how far each other front has read.
// So a front that is idle or can't read the journal stores its position in the source's ledger, and promises to use no later entry. This
// promise is called a bound.

// endSync is the state with which a front makes sure that it shows no lower log end offset than another front has shown. It tracks when the
// zero-loss journal and the source's ledger were last read to their ends, and how far the other fronts have read the journal.
type endSync struct {
	journal, ledger logSyncer
	bounds          atomic.Pointer[boundsSnapshot]
	ledgerSynced    chan struct{} // signals that an attempt to read the source's ledger to its end has finished
}

func (e *endSync) init() {
	e.ledgerSynced = make(chan struct{}, 1)
	e.bounds.Store(&boundsSnapshot{FrontBounds: zeroloss.FrontBounds{nil}})
	for _, r := range []*logSyncer{&e.journal, &e.ledger} {
		r.wake = make(chan struct{}, 1)
		r.began.Store(&time.Time{})
	}
}

// boundsSnapshot is an in-memory copy of each other front's [zeroloss.FrontBound], as read from the source's ledger. A front uses it to
// find the highest end offset that another front may have shown to consumers. The field synced is a time, and the copy includes all that
// was written before then.
type boundsSnapshot struct {
	zeroloss.FrontBounds
	synced time.Time
}

// logSyncer reads one topic to its end on demand, and remembers when it last did so. The topic is either the zero-loss journal or the
// ledger. Callers use it to make sure that their data is newer than a client's request. Concurrent callers share one read.
type logSyncer struct {
	began atomic.Pointer[time.Time] // when the last successful read began
	wake  chan struct{}
}

// syncedSince reports whether a successful read of the topic to its end has begun after t. If not, it triggers a new read.
func (r *logSyncer) syncedSince(t time.Time) bool {
	read := r.began.Load().After(t)
	if !read {
		wake(r.wake)
	}
	return read
}

// syncDelay is the pause before each read of the zero-loss journal or the ledger to its end. A ListOffsets response needs such a read only
// while its offset is not copied yet, and the pause is usually long enough for the copy. A read counts only if it began after the client's
// request, which the pause ensures even with a coarse clock.
const syncDelay = 20 * time.Millisecond

func (r *logSyncer) run(ctx context.Context, read func(context.Context, time.Time) error, done func()) {
	for ctxsync.Wait(ctx, r.wake) && backoff.Sleep(ctx, syncDelay) {
		limit, cancel := context.WithTimeout(ctx, requestTimeout)
		if began := time.Now(); read(limit, began) == nil {
			r.began.Store(&began)
		}
		cancel()
		// done makes the front check its held responses again. If the read has failed, each response that still needs it triggers another.
		done()
	}
}

// End implements [zeroloss.ReleasePolicy].
func (k *Enforcer) End(n *zeroloss.Need) (end zeroloss.VisibleEnd) {
	if !k.resolveTopic(n) {
		return end
	}
	// Load these values before the journal's state and the ledger's lifts are read below. Then those can't be older than these values say.
	others := k.ends.bounds.Load()
	exact := !n.Asked.IsZero()
	current := k.journal.Err() == nil
	synced := true
	if exact {
		// The client has requested the log's end offset, so both the journal and the ledger must have been read after its request (Z17).
		current = k.ends.journal.syncedSince(n.Asked)
		synced = k.ends.ledger.syncedSince(n.Asked) && others.synced.After(n.Asked)
	}

	k.journal.Read(func(s *zeroloss.State) {
		if synced && k.frontState(s).End(n.Key).Known {
			end = others.Highest(s, n.Key)
			switch {
			case !k.boundAllows(s) && exact:
				// This front has promised the other fronts to use the journal only up to a certain position, but has read further. It must
				// not give the client an end offset until it has withdrawn that promise.
				end.Known = false
			case current:
				// This front can read the journal. If the client has requested the end offset, the front has also read the journal to its
				// end since that request. So the front knows the progress that other fronts may have shown, and doesn't need their
				// declarations.
				end.Known = true
			}
		}
	})
	end.Known = end.Known && !predatesFailover(end, k.o.Source.Partition(n.Topic, n.Partition))
	return end
}

// predatesFailover reports whether end, the reported end of a partition's copy, may be too old to show to consumers. Suppose that the
// clients have moved from the source to the other cluster and back. They may have read further while they were away. But until the
// partition is mirrored from the source again, the reported end is still the one from before they left.
//
// While the clients were away, the source's partition was itself a copy. p is its entry in the source's ledger, or nil if it never was a
// copy. The entry has an offset to compare with only once the partition has failed over to the source. Returning clients can read earlier
// than that, and until then the result is true.
func predatesFailover(end zeroloss.VisibleEnd, p *ledger.Partition) bool {
	if p == nil || p.Record == nil {
		return false
	}
	r := p.Record
	if r.State != epoch.StateStopped {
		// The clients are returning to this cluster, but the partition is still a copy here. So the ledger doesn't say yet where that copy
		// ends.
		return true
	}
	// Left.Offset is where the log ended when the clients returned to this cluster. A lower end may date from before they left.
	return r.Left != nil && min(end.Safe, end.Stable) < r.Left.Offset
}

// syncJournal reads the zero-loss journal to its end whenever [Enforcer.End] needs current data, until ctx ends. syncLedger does the same
// for the source's ledger. Reading the journal alone is not enough, because lifts are stored in the ledger.
func (k *Enforcer) syncJournal(ctx context.Context) {
	k.ends.journal.run(ctx, func(ctx context.Context, _ time.Time) error { return k.journal.Sync(ctx) }, k.o.Recheck)
}

func (k *Enforcer) syncLedger(ctx context.Context) {
	k.ends.ledger.run(ctx, func(ctx context.Context, t time.Time) error {
		// The result is not needed. [Enforcer.End] only checks that this read began after its client's request, and then looks at the
		// ledger itself.
		_, err := k.o.Source.Sync(ctx, t)
		return err
	}, func() { wake(k.ends.ledgerSynced) })
}

// followBounds keeps k.ends.bounds up to date from the source's ledger, until ctx ends. Each other front's [zeroloss.FrontBound] limits the
// end offsets which that front may have shown to consumers.
func (k *Enforcer) followBounds(ctx context.Context) {
	fronts := map[string]bool{}
	for backoff.SleepOrWake(ctx, pollInterval, k.ends.ledgerSynced) {
		now := &boundsSnapshot{synced: *k.ends.ledger.began.Load()}
		if !k.journal.FetchOverdue() {
			// Forget departed fronts only while the journal is readable. While it is unreadable, they must stay in the list, because they
			// may have shown consumers higher end offsets than this front knows.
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
		for _, i := range k.o.Source.Instances() {
			// An instance may have been downgraded to a release that doesn't maintain a [zeroloss.FrontBound]. Ignore any bound that the
			// newer release has left behind under the same id.
			fronts[i.ID] = fronts[i.ID] && i.SupportsBounds()
		}
		delete(fronts, k.o.ID)
		for _, id := range slices.Sorted(maps.Keys(fronts)) {
			var b *zeroloss.FrontBound
			if fronts[id] {
				b, _ = boundNote.Shared(k.o.Source, k.noteID(id)) // A bound that can't be decoded counts as missing.
			}
			now.FrontBounds = append(now.FrontBounds, b)
		}
		if was := k.ends.bounds.Swap(now); !was.synced.Equal(now.synced) || !slices.Equal(was.FrontBounds, now.FrontBounds) {
			k.o.Recheck()
		}
	}
}
