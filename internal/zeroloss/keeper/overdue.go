package keeper

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/overdue"
)

// overdueNote holds the batches that are appended, and whose answers a front has held for long.
var overdueNote = ledger.Declare[[]overdue.Batch]("zero-loss-overdue", ledger.PerInstance, "7b27f804").Loose()

const (
	// mostShared keeps a note below [ledger.MaxNoteBytes]. Only this front knows of the older batches then.
	mostShared = 4000
	// pausePerBatch follows each write of the note, which so takes at most about 150 kB a second.
	pausePerBatch = time.Millisecond
)

// Overdue implements [zeroloss.Gate].
func (k *Keeper) Overdue() *overdue.Table { return k.overdue }

// noteID names a front's note in the source's ledger.
func (k *Keeper) noteID(front string) string { return k.o.Mirror + "/" + front }

// tellOverdue keeps this front's note up to date until ctx ends, and removes those that have expired.
func (k *Keeper) tellOverdue(ctx context.Context) {
	now, err := k.o.Source.Sync(ctx, time.Now()) // an earlier process's note that was still unread would be replaced
	if err != nil {
		return
	}
	inherited, _ := overdueNote.Value(now, k.ownNote) // without it, producers fare as they do at a broker
	k.overdue.Add(inherited...)
	for pause := pace; backoff.SleepOrWake(ctx, pause, k.overdue.Changed()); {
		notes := overdueNote.Expired(k.o.Source, func(id string, all *[]overdue.Batch) bool {
			return id != k.ownNote && !slices.ContainsFunc(*all, func(b overdue.Batch) bool { return !b.Expired() })
		})
		own := k.overdue.Own()
		own = own[max(len(own)-mostShared, 0):]
		switch stored, _ := overdueNote.Value(k.o.Source, k.ownNote); { // one that can't be read is replaced
		case slices.Equal(stored, own):
		case len(own) == 0:
			notes = append(notes, overdueNote.Tombstone(k.ownNote))
		default:
			notes = append(notes, overdueNote.New(k.ownNote, own))
		}
		pause = time.Hour
		if k.putNotes(ctx, notes...) != nil {
			pause = pace
		}
		backoff.Sleep(ctx, time.Duration(len(own))*pausePerBatch)
	}
}

// putNotes writes to the source's ledger, for a caller that tries again.
func (k *Keeper) putNotes(ctx context.Context, notes ...*ledger.Note) error {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	return k.o.Writer.PutNotes(ctx, notes...)
}

// hearOverdue follows the other fronts' notes until ctx ends.
func (k *Keeper) hearOverdue(ctx context.Context) {
	for was := []*ledger.Note{nil}; ctx.Err() == nil; {
		changed := k.o.Source.Changed()
		notes := slices.DeleteFunc(overdueNote.All(k.o.Source), func(n *ledger.Note) bool {
			return n.ID == k.ownNote || !strings.HasPrefix(n.ID, k.noteID(""))
		})
		if !slices.Equal(was, notes) {
			var all []overdue.Batch
			for _, n := range notes {
				if some, _ := overdueNote.Shared(k.o.Source, n.ID); some != nil { // without it, producers fare as they do at a broker
					all = append(all, *some...)
				}
			}
			k.overdue.SetOthers(all)
			was = notes
		}
		backoff.SleepOrWake(ctx, time.Minute, changed)
	}
}
