package engine

import (
	"context"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/trimnote"
)

// The proxy derives a log's start offset from the first visible record. If retention has deleted all records, and the next record follows a
// hole, the start would jump over that hole. Clients would then see a higher log start, although nothing more was deleted. So when a log is
// found to be empty, its start is stored (pinned) in a ledger note. LOG_ALIGNMENT does this for a log that clients have written to. The
// task that watches retention does it for a log that is being mirrored.

// PinLogStart returns a ledger note that keeps the start of an empty log, as clients see it, at or below offset. physical is the broker's
// log start offset. It returns nil if the ledger already has such a note for that broker offset, or has a note that can't be read and so
// may apply.
func PinLogStart(v *ledger.View, r *ledger.PartitionState, offset, physical int64) *ledger.Note {
	if t, err := trimnote.Subject.Get(v, r.Key()); err != nil || t.Applies(r, physical) {
		return nil
	}
	return trimnote.Subject.New(r.Key(), trimnote.AtMost(r, offset, physical))
}

// pinStartIfEmptied stores the log's start in the ledger if a truncation at t will leave the log without records. t is an offset as clients
// see it, and physical is the broker's log start offset.
func (p *aligning) pinStartIfEmptied(ctx context.Context, l *epoch.Log, physical, t int64) error {
	switch s := l.Open(); {
	case p.eng.fills == nil:
		// The log start can't be stored. The ledger writer for that is part of the optional [FillOptions], which this engine lacks.
		return nil
	case s == nil || s.Kind != epoch.Native:
		// The log is new, or its last part was mirrored. For a mirrored log, the task that watches retention stores the start instead.
		return nil
	case physical <= l.Spans[0].PStart:
		return nil // The broker has deleted nothing, so the first record still shows the start.
	case physical < s.PStart || l.NativeAt(physical) < t:
		return nil // The broker may still have records below t, and the first of them shows the start.
	}
	p.mu.Lock()
	rec := p.rec
	p.mu.Unlock()
	f := p.eng.fills
	n := PinLogStart(f.View, rec, t, physical)
	if n == nil {
		return nil
	}
	return f.Writer.PutNotes(ctx, n)
}
