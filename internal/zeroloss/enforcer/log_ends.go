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

// At a broker, a log's end offset never goes back (KIP-207), and sarama resets a group whose offset lies beyond the end. Fronts show the
// end of the copy as the log's end, and each front reads that offset from the zero-loss journal at its own pace. So before a front responds
// to a request for the end offset, it makes sure that no other front has shown a higher one (Z17).
//
// To make this possible, a front that is idle or can't read the journal stores a bound in the source's ledger. The bound is a journal
// position beyond which that front uses no entries.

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

// boundsSnapshot is an in-memory copy of the other fronts' bounds: their declarations, in the source's ledger, of how far they have read
// the copies' progress. A front uses it to find the highest end offset that another front may have shown. It includes every bound that was
// written before the time in its field synced.
type boundsSnapshot struct {
	zeroloss.FrontBounds
	synced time.Time
}

// logSyncer reads a topic, the zero-loss journal or the ledger, to its end on demand, and remembers when it last did so. Callers use it to
// make sure that their data is newer than a client's request. Concurrent callers share one read.
type logSyncer struct {
	began atomic.Pointer[time.Time] // when the last successful read began
	wake  chan struct{}
}

// syncedSince reports whether everything that was written before t has been read. If not, it triggers a new read.
func (r *logSyncer) syncedSince(t time.Time) bool {
	read := r.began.Load().After(t)
	if !read {
		wake(r.wake)
	}
	return read
}

// syncDelay is the pause before each read of the journal or the ledger to its end. During the pause, the records of most held responses are
// copied, so that these responses no longer need the read. The pause also makes the read's start time later than the time of the client's
// request, even with a coarse clock.
const syncDelay = 20 * time.Millisecond

func (r *logSyncer) run(ctx context.Context, read func(context.Context, time.Time) error, done func()) {
	for ctxsync.Wait(ctx, r.wake) && backoff.Sleep(ctx, syncDelay) {
		limit, cancel := context.WithTimeout(ctx, requestTimeout)
		if began := time.Now(); read(limit, began) == nil {
			r.began.Store(&began)
		}
		cancel()
		done() // After a failure, each response that is still held triggers a new read.
	}
}

// End implements [zeroloss.ReleasePolicy].
func (k *Enforcer) End(n *zeroloss.Need) (end zeroloss.VisibleEnd) {
	if !k.resolveTopic(n) {
		return end
	}
	// The following values are loaded before the journal's state and the lifts are read, so that the state and the lifts are at least as
	// new.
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
				// The client has requested the log's end offset. But this front has read the journal beyond its declared bound, on which
				// other fronts rely.
				end.Known = false
			case current:
				// This front can read the journal, and has read it since the client's request for the end offset, if there was one. So it
				// has all progress that other fronts may have shown, and it doesn't need their bounds.
				end.Known = true
			}
		}
	})
	end.Known = end.Known && !predatesFailover(end, k.o.Source.Partition(n.Topic, n.Partition))
	return end
}

// predatesFailover reports whether end may date from an earlier period in which clients used the source. The clients have used the other
// cluster since, and may have read beyond end there. The journal keeps such old progress until the destination mirrors the partition again.
//
// While the clients were away, the source was itself a copy. p is the partition's entry in the source's own ledger, or nil if the partition
// never was a copy. The ledger has that copy's end offset only once the partition has failed over to the source, but returning clients can
// read the partition earlier.
func predatesFailover(end zeroloss.VisibleEnd, p *ledger.Partition) bool {
	if p == nil || p.Record == nil {
		return false
	}
	r := p.Record
	if r.State != epoch.StateStopped {
		return true // The source's partition has not failed over yet, so the ledger has no end offset with which to compare end.
	}
	// An end below the offset at which the partition has failed over may date from the earlier period.
	return r.Left != nil && min(end.Safe, end.Stable) < r.Left.Offset
}

// syncJournal reads the journal to its end whenever End needs that, until ctx ends. syncLedger does the same for the source's ledger, which
// End needs even while the journal is readable, because the ledger has the lifts.
func (k *Enforcer) syncJournal(ctx context.Context) {
	k.ends.journal.run(ctx, func(ctx context.Context, _ time.Time) error { return k.journal.Sync(ctx) }, k.o.Recheck)
}

func (k *Enforcer) syncLedger(ctx context.Context) {
	k.ends.ledger.run(ctx, func(ctx context.Context, t time.Time) error {
		// The result is not needed. End compares the time of this read with the time of each request, and then looks at the ledger itself.
		_, err := k.o.Source.Sync(ctx, t)
		return err
	}, func() { wake(k.ends.ledgerSynced) })
}

// followBounds keeps k.ends.bounds up to date from the source's ledger, until ctx ends. A front's bound says how far that front has read
// the zero-loss journal.
func (k *Enforcer) followBounds(ctx context.Context) {
	fronts := map[string]bool{}
	for backoff.SleepOrWake(ctx, pollInterval, k.ends.ledgerSynced) {
		now := &boundsSnapshot{synced: *k.ends.ledger.began.Load()}
		if !k.journal.FetchOverdue() {
			// Fronts that have gone are forgotten only while the journal can be read. Otherwise such a front may have shown higher offsets
			// than this front has read.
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
			// Ignore the bound of an instance whose release doesn't store bounds. Such a bound may be left over from a newer release that
			// ran under the same id.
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
