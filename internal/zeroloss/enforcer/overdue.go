package enforcer

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/overdue"
)

// overdueNote holds the batches whose acknowledgements a front has held for a long time. The source's broker has appended them, but their
// producers may have timed out. Other fronts use the list to detect a producer that reuses such a batch's sequence number.
var overdueNote = ledger.Declare[[]overdue.Batch]("zero-loss-overdue", ledger.PerInstance, "7b27f804").Loose()

const (
	// maxSharedBatches is the most batches that a front lists in its overdueNote, so that the note stays below [ledger.MaxNoteBytes]. If
	// the front has more, it shares only the newest with the other fronts.
	maxSharedBatches = 4000
	// pausePerBatch is the pause after each write of the ledger note, for each batch in the note. It limits these writes to about 150 kB a
	// second.
	pausePerBatch = time.Millisecond
)

// Overdue implements [zeroloss.ReleasePolicy].
func (k *Enforcer) Overdue() *overdue.Table { return k.overdue }

// noteID returns the id of a front's notes in the source's ledger.
func (k *Enforcer) noteID(front string) string { return k.o.Mirror + "/" + front }

// publishOverdue keeps this front's list of overdue batches in the source's ledger up to date, until ctx ends. A batch is overdue if the
// broker has appended it, but its producer may believe that it has failed. publishOverdue also removes the other fronts' lists once they
// have expired.
func (k *Enforcer) publishOverdue(ctx context.Context) {
	// Read the ledger to its end first, or an unread note of this front's previous process would be overwritten.
	now, err := k.o.Source.Sync(ctx, time.Now())
	if err != nil {
		return
	}
	// If the note can't be decoded, it is ignored. A reused sequence number may then go undetected, as it does without Lockstep.
	inherited, _ := overdueNote.Value(now, k.ownNoteID)
	k.overdue.Add(inherited...)
	for pause := pollInterval; backoff.SleepOrWake(ctx, pause, k.overdue.Changed()); {
		notes := overdueNote.Expired(k.o.Source, func(id string, all *[]overdue.Batch) bool {
			return id != k.ownNoteID && !slices.ContainsFunc(*all, func(b overdue.Batch) bool { return !b.Expired() })
		})
		own := k.overdue.Own()
		own = own[max(len(own)-maxSharedBatches, 0):]
		switch stored, _ := overdueNote.Value(k.o.Source, k.ownNoteID); { // A note that can't be decoded is replaced.
		case slices.Equal(stored, own):
		case len(own) == 0:
			notes = append(notes, overdueNote.Tombstone(k.ownNoteID))
		default:
			notes = append(notes, overdueNote.New(k.ownNoteID, own))
		}
		pause = time.Hour
		if k.putNotes(ctx, notes...) != nil {
			pause = pollInterval
		}
		backoff.Sleep(ctx, time.Duration(len(own))*pausePerBatch)
	}
}

// putNotes writes notes to the source's ledger with a short timeout, so the caller must retry after an error.
func (k *Enforcer) putNotes(ctx context.Context, notes ...*ledger.Note) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return k.o.Writer.PutNotes(ctx, notes...)
}

// followOverdue loads the other fronts' lists of overdue batches from the source's ledger whenever they change, until ctx ends. A batch is
// overdue if the broker has appended it, but its producer may have given up waiting for the acknowledgement.
func (k *Enforcer) followOverdue(ctx context.Context) {
	for was := []*ledger.Note{nil}; ctx.Err() == nil; {
		changed := k.o.Source.Changed()
		notes := slices.DeleteFunc(overdueNote.All(k.o.Source), func(n *ledger.Note) bool {
			return n.ID == k.ownNoteID || !strings.HasPrefix(n.ID, k.noteID(""))
		})
		if !slices.Equal(was, notes) {
			var all []overdue.Batch
			for _, n := range notes {
				if some, _ := overdueNote.Shared(k.o.Source, n.ID); some != nil {
					// A note that can't be decoded is skipped. A reused sequence number may then go undetected, as it does without
					// Lockstep.
					all = append(all, *some...)
				}
			}
			k.overdue.SetOthers(all)
			was = notes
		}
		backoff.SleepOrWake(ctx, time.Minute, changed)
	}
}
