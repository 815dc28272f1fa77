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

// boundNote holds the position in the journal beyond which a front shows nothing. The zero-loss journal, on the destination, says how far
// each partition is copied. Fronts that can't read the journal use each other's bounds, in the source's ledger, to agree on a log's end
// offset.
var boundNote = ledger.Declare[zeroloss.FrontBound]("zero-loss-bound", ledger.PerInstance, "5678b828")

// idleAfter is how long a front must have served no protected topic before it stores its bound, its position in the zero-loss journal. An
// idle front stores the bound in advance, because it can't do so once its site is lost or disconnected from the source. Without that bound,
// the other fronts could never determine a log's end offset.
const idleAfter = 10 * time.Second

// ownBound is a front's in-memory state for maintaining its bound. The bound is an entry in the source's ledger, and declares to the other
// fronts how far this front has read the copies' progress. ownBound tracks unconfirmed writes of that entry, and whether the front is idle.
type ownBound struct {
	// pending is the lowest journal position of a bound that may be stored in the ledger, although this instance has not read it back. It
	// is 0 if there is no such bound.
	pending atomic.Int64
	used    atomic.Bool // a response has depended on the journal since the last check
	wake    chan struct{}
}

// boundAllows reports whether the front may use the progress in s. It may not if s is beyond the front's bound, the journal position that
// the front has declared in the source's ledger. In that case, boundAllows triggers the removal of the bound.
func (k *Enforcer) boundAllows(s *zeroloss.State) bool {
	if !k.bound.used.Load() {
		k.bound.used.Store(true)
	}
	// Load pending first, because it is cleared once the note can be read from the ledger.
	pending := k.bound.pending.Load()
	// The error is ignored, because no front relies on a bound that can't be decoded.
	stored, _ := boundNote.Shared(k.o.Source, k.ownNoteID)
	// s.At is how far the front has read the journal. The front must respect a bound as soon as the write of the bound has begun.
	beyondPending := pending > 0 && s.At > pending
	if beyondPending || (stored != nil && s.At > stored.At) {
		// The front has read the journal beyond its bound. Other fronts rely on that bound for the log's end offset, so it must be removed
		// first (Z17).
		wake(k.bound.wake)
		return false
	}
	return true
}

// maintainBound keeps the front's journal position (its bound) in the source's ledger while the front is idle or can't read the journal,
// and removes it otherwise. It runs until ctx ends.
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
		// A note without a value is a tombstone, which removes the bound. Responses wait for this removal, so its first failure is logged,
		// unless the clients are leaving the source anyway.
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

// dueBound returns the ledger note that stores or removes the front's bound, its declared position in the zero-loss journal. It returns nil
// if no write is needed. A front that has never read the journal doesn't replace the bound that its previous process has stored.
func (k *Enforcer) dueBound(idle bool) *ledger.Note {
	stored, _ := boundNote.Shared(k.o.Source, k.ownNoteID) // A bound that can't be decoded is replaced.
	// unsure says that an earlier write of a bound may have succeeded without being read back.
	unsure := k.bound.pending.Load() > 0
	fetchOverdue := k.journal.FetchOverdue()
	needed := idle || fetchOverdue
	if leaving, _ := k.clientsLeaving(); leaving || !needed {
		// A busy front that can read the journal needs no bound. A front whose clients have left the source keeps no bound either, because
		// clients that a switch brings back would have to wait for its removal.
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
			// An idle front keeps its stored bound. A busy front needs a new bound only if it has read more of the journal, because its
			// responses would otherwise have to wait.
			return
		}
		// The journal's state can't change during this callback. So no response is released by a later state before pending is set.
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

// dropStaleBounds removes from the source's ledger the bounds (declared journal positions) of fronts that are no longer registered. That is
// always safe, because the other fronts draw no conclusion from a missing bound.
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
