package keeper

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// boundNote holds the position in the journal beyond which a front shows nothing. The journal is a topic on the destination whose marks
// say how far each partition is copied. Fronts that can't read it need each other's bounds, in the source's ledger, to agree on where a
// log ends.
var boundNote = ledger.Declare[zeroloss.Bound]("zero-loss-bound", ledger.PerInstance, "5678b828")

// idleAfter is how long a front has had no protected answer when it stores a bound. One at the destination's site can store none
// once that site is lost or cut off, and the others would then never know the end.
const idleAfter = 10 * time.Second

// ownBound is what this front knows of its bound beside the note.
type ownBound struct {
	pending atomic.Int64 // the lowest position of one that may be stored although the view lacks it, or 0
	used    atomic.Bool  // an answer has needed the marks
	wake    chan struct{}
}

// mayShow reports whether the front's bound lets it go by a state's marks. Otherwise it has that bound taken back.
func (k *Keeper) mayShow(s *zeroloss.State) bool {
	if !k.bound.used.Load() {
		k.bound.used.Store(true)
	}
	pending := k.bound.pending.Load()                    // first, because it is cleared when the view has the note
	stored, _ := boundNote.Shared(k.o.Source, k.ownNote) // nobody relies on one that can't be read
	// s.At is how far the front has read the journal. A bound binds it as soon as its write has begun (pending).
	beyondPending := pending > 0 && s.At > pending
	if beyondPending || (stored != nil && s.At > stored.At) {
		// The front has read beyond its bound. Other fronts rely on that bound for the log's end, so it must be taken back first (Z17).
		wake(k.bound.wake)
		return false
	}
	return true
}

// keepBound stores a bound while the front is idle or hears nothing from the journal, until ctx ends.
func (k *Keeper) keepBound(ctx context.Context) {
	var failing bool
	for used := time.Now(); backoff.SleepOrWake(ctx, pace, k.bound.wake); {
		if k.bound.used.Swap(false) {
			used = time.Now()
		}
		note := k.dueBound(time.Since(used) >= idleAfter)
		if note == nil {
			continue
		}
		err := k.putNotes(ctx, note)
		leaving, _ := k.leaving()
		firstFailure := err != nil && !failing
		// A note without a value is a tombstone, which takes the bound back. Responses wait for that, so its failure is worth one warning,
		// unless the clients are leaving the source anyway.
		clientsBeginToWait := firstFailure && !leaving && note.Value == nil
		if clientsBeginToWait && ctx.Err() == nil {
			k.o.Logger.Warn("the answers about protected topics wait until this instance can write to the source's ledger", "err", err)
		}
		failing = err != nil
		if failing {
			backoff.Sleep(ctx, pace)
			continue
		}
		k.bound.pending.Store(0)
		k.o.Recheck()
	}
}

// dueBound returns the note to write, or nil. A front that has never read the journal leaves its predecessor's as it is.
func (k *Keeper) dueBound(idle bool) *ledger.Note {
	stored, _ := boundNote.Shared(k.o.Source, k.ownNote) // one that can't be read is replaced
	// unsure says that a write of a bound may have landed unseen. quiet says that a response from the journal is overdue.
	unsure := k.bound.pending.Load() > 0
	quiet := k.journal.Quiet()
	needed := idle || quiet
	if leaving, _ := k.leaving(); leaving || !needed {
		// A busy front that hears from the journal needs no bound. A front whose clients have left keeps none either, because
		// clients that a switch brings back would have to wait for its removal.
		if stored != nil || unsure {
			return boundNote.Tombstone(k.ownNote)
		}
		return nil
	}
	var b zeroloss.Bound
	k.journal.Read(func(s *zeroloss.State) {
		if s.At == 0 {
			return // The front has never read the journal.
		}
		surelyStored := stored != nil && !unsure
		if surelyStored && (idle || stored.At == s.At) {
			// An idle front keeps the bound that it has. A busy one needs another only when it has read further, or its responses would
			// wait.
			return
		}
		// The state can't move on during this call, so no answer passes by a later one.
		k.bound.pending.CompareAndSwap(0, s.At)
		b.At = s.At
		if quiet {
			b = k.front(s).Bound()
		}
	})
	if b.At == 0 {
		return nil
	}
	if note := boundNote.New(k.ownNote, b); len(note.Value) <= ledger.MaxNoteBytes {
		return note
	}
	return boundNote.New(k.ownNote, zeroloss.Bound{At: b.At})
}

// dropBounds removes those of the fronts that have left. That is always safe, because a missing bound promises nothing.
func (u *upkeep) dropBounds(ctx context.Context) error {
	var gone []*ledger.Note
	if all := boundNote.All(u.o.Source); len(all) > 0 {
		u.judge(func(known zeroloss.Upkeep) {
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
