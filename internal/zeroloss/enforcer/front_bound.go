package enforcer

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// boundNote holds the position in the journal beyond which a front shows nothing. The zero-loss journal is a topic on the destination that
// says how far each partition is copied. With this note, its bound, a front promises to show consumers no end offset from a later journal
// entry. Fronts that can't read the journal use each other's notes to agree on a log's end offset.
var boundNote = ledger.Declare[zeroloss.FrontBound]("zero-loss-bound", ledger.PerInstance, "5678b828")

// idleAfter is how long a front must have served no protected topic before it declares, in the source's ledger, the highest end offsets
// that it may have shown. While the destination is unreachable, the other fronts can't show a log's end without this declaration, because
// the end must never go back. An idle front declares in advance, because it can't do so once its site is lost or cut off from the source.
const idleAfter = 10 * time.Second

// ownBound is a front's in-memory state for maintaining its bound. A bound is a ledger entry in which a front promises to show consumers no
// newer progress of the copies than it has read so far. Other fronts need the promise to show a log end that never goes back. ownBound
// tracks unconfirmed writes of the entry, and whether the front is idle.
type ownBound struct {
	// pending is the journal position in a bound whose write to the ledger has begun, but is not confirmed yet. After several attempts, it
	// is that of the first. It is 0 if there is no such write.
	pending atomic.Int64
	used    atomic.Bool // the front has handled a protected topic since maintainBound last cleared this flag
	wake    chan struct{}
}

// boundAllows reports whether the front may show clients the copied offsets in s. The front may have promised the other fronts to use the
// zero-loss journal only up to a certain position, its bound. If s is newer than that, boundAllows returns false, and triggers the
// withdrawal of the promise.
func (k *Enforcer) boundAllows(s *zeroloss.State) bool {
	if !k.bound.used.Load() {
		k.bound.used.Store(true)
	}
	// Check for a write in progress first, and read the ledger second. In the opposite order, a write that completes in between would be
	// missed by both.
	pending := k.bound.pending.Load()
	// The error is ignored, because no front relies on a bound that can't be decoded.
	stored, _ := boundNote.Shared(k.o.Source, k.ownNoteID)
	// s.At is how far the front has read the journal. The front must respect a bound as soon as the write of the bound has begun.
	beyondPending := pending > 0 && s.At > pending
	if beyondPending || (stored != nil && s.At > stored.At) {
		// The front has promised the other fronts to use the journal only up to its bound, but has now read further. It must delete the
		// bound from the ledger before it uses the newer entries (Z17).
		wake(k.bound.wake)
		return false
	}
	return true
}

// maintainBound stores and removes the front's bound, until ctx ends. The bound is a promise, in the source's ledger, to use the zero-loss
// journal only up to a certain position. Other fronts need it to show a log end that never goes back. The bound is stored while the front
// is idle or can't read the journal.
func (k *Enforcer) maintainBound(ctx context.Context) {
	var failing bool
	for used := time.Now(); backoff.SleepOrWake(ctx, pollInterval, k.bound.wake); {
		if k.bound.used.Swap(false) {
			used = time.Now()
		}
		note := k.dueBound(time.Since(used) >= idleAfter)
		if note == nil {
			continue
		}
		err := k.putNotes(ctx, note)
		leaving, _ := k.clientsLeaving()
		firstFailure := err != nil && !failing
		// A note without a value withdraws the front's promise not to use newer progress reports. Responses that depend on those reports
		// wait until this write succeeds. So log the first failure, unless the clients are leaving the source anyway.
		clientsBeginToWait := firstFailure && !leaving && note.Value == nil
		if clientsBeginToWait && ctx.Err() == nil {
			k.o.Logger.Warn("the answers about protected topics wait until this instance can write to the source's ledger", "err", err)
		}
		failing = err != nil
		if failing {
			backoff.Sleep(ctx, pollInterval)
			continue
		}
		k.bound.pending.Store(0)
		k.o.Recheck()
	}
}

// dueBound returns the ledger note that stores or removes the front's bound, or nil if no write is needed. The bound is a promise to the
// other fronts to use the zero-loss journal only up to a certain position. A front that has never read the journal doesn't replace the
// bound of its previous process.
func (k *Enforcer) dueBound(idle bool) *ledger.Note {
	stored, _ := boundNote.Shared(k.o.Source, k.ownNoteID) // A bound that can't be decoded is replaced.
	// unsure says that an earlier write of a bound may have succeeded without being read back.
	unsure := k.bound.pending.Load() > 0
	fetchOverdue := k.journal.FetchOverdue()
	needed := idle || fetchOverdue
	if leaving, _ := k.clientsLeaving(); leaving || !needed {
		// A stored bound stops the front from using newer journal entries. So a busy front that can read the journal must have none. The
		// bound is also removed when the clients leave the source. Otherwise clients that switch back would have to wait for its removal.
		if stored != nil || unsure {
			return boundNote.Tombstone(k.ownNoteID)
		}
		return nil
	}
	var b zeroloss.FrontBound
	k.journal.Read(func(s *zeroloss.State) {
		if s.At == 0 {
			return // The front has never read the journal.
		}
		surelyStored := stored != nil && !unsure
		if surelyStored && (idle || stored.At == s.At) {
			// The stored bound can stay. A busy front replaces its bound once it has read more of the journal, because it may not send
			// responses that depend on entries beyond the bound.
			return
		}
		// Setting pending makes the front respect the new bound at once. No journal entry is applied during this callback, so the front
		// can't have used a later entry by then.
		k.bound.pending.CompareAndSwap(0, s.At)
		b.At = s.At
		if fetchOverdue {
			b = k.frontState(s).Bound()
		}
	})
	if b.At == 0 {
		return nil
	}
	if note := boundNote.New(k.ownNoteID, b); len(note.Value) <= ledger.MaxNoteBytes {
		return note
	}
	return boundNote.New(k.ownNoteID, zeroloss.FrontBound{At: b.At})
}

// dropStaleBounds deletes from the source's ledger the [zeroloss.FrontBound] of each front that is no longer registered. Deleting one is
// always safe. Without it, the other fronts assume that its front may have shown consumers any end offset.
func (u *journalUpkeep) dropStaleBounds(ctx context.Context) error {
	var gone []*ledger.Note
	if all := boundNote.All(u.o.Source); len(all) > 0 {
		u.withPlanner(func(known zeroloss.UpkeepPlanner) {
			for _, n := range all {
				id, ours := strings.CutPrefix(n.ID, u.noteID(""))
				if _, registered := known.Registered[id]; ours && !registered && known.Journal.Fronts[id] == nil {
					gone = append(gone, n.Tombstone())
				}
			}
		})
	}
	return u.o.Writer.PutNotes(ctx, gone...)
}
