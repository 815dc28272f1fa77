package engine

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/trimnote"
)

// The proxy derives a log's start from its first live record. In a log that has lost all of them, whatever comes next may
// follow a hole, and the start would jump over that although nothing was deleted. So the start is pinned when the log is found
// empty: by the alignment after clients have written to it, and by the watch on retention while it is mirrored.

// Pin returns the note that keeps an empty log's start at or below offset, or nil if a note already covers the broker's start.
// One that can't be read may do so, and stays.
func Pin(v *ledger.View, r *ledger.PartitionState, offset, physical int64) *ledger.Note {
	if t, err := trimnote.Subject.Get(v, r.Key()); err != nil || t.Holds(r, physical) {
		return nil
	}
	return trimnote.Subject.New(r.Key(), trimnote.AtMost(r, offset, physical))
}

// pinEmptied pins the start of a log of which a cut at t will leave no record. physical is the log start in the broker's offsets, and t is
// an offset as clients see it. The log's spans map the one to the other, and a native span holds what clients have written here.
func (p *aligning) pinEmptied(ctx context.Context, l *epoch.Log, physical, t int64) error {
	switch s := l.Open(); {
	case p.eng.filler == nil:
		return nil // The filler has the writer for the ledger, so without it no pin can be stored.
	case s == nil || s.Kind != epoch.Native:
		return nil // Clients have not written here last. While a log is mirrored, the watch on retention pins it.
	case physical <= l.Spans[0].PStart:
		return nil // The broker has deleted nothing, so the first record still shows the start.
	case physical < s.PStart || l.NativeAt(physical) < t:
		return nil // The broker may still have records below the cut, of which the first shows the start.
	}
	p.mu.Lock()
	rec := p.rec
	p.mu.Unlock()
	f := p.eng.filler
	n := Pin(f.View, rec, t, physical)
	if n == nil {
		return nil
	}
	return f.Writer.PutNotes(ctx, n)
}
