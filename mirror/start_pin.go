package mirror

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/trimnote"
)

// The proxy derives a log's start from its first live record. In a log that has lost all of them, whatever comes next may
// follow a hole, and the start would jump over that although nothing was deleted. So the start is pinned when the log is found
// empty: by the alignment after clients have written to it, and by the watch on retention while it is mirrored.

// pin returns the note that keeps an empty log's start at or below offset, or nil if a note already covers the broker's start.
func pin(v *ledger.View, r *ledger.Record, offset, physical int64) (*ledger.Note, error) {
	if trimnote.Read(v.Note(trimnote.Subject, r.Key())).Holds(r, physical) {
		return nil, nil
	}
	return trimnote.Note(r.Topic, r.Partition, trimnote.AtMost(r, offset, physical))
}

// pinEmptied pins the start of a log of which a cut at t will leave no record. physical is the broker's log start.
func (p *aligning) pinEmptied(ctx context.Context, l *epoch.Log, physical, t int64) error {
	if s := l.Open(); p.eng.filler == nil || s == nil || s.Kind != epoch.Native || physical <= l.Spans[0].PStart || physical < s.PStart || l.NativeAt(physical) < t {
		return nil
	}
	p.mu.Lock()
	rec := p.rec
	p.mu.Unlock()
	m := p.eng.filler.m
	n, err := pin(m.opts.View, rec, t, physical)
	if n == nil {
		return err
	}
	return m.opts.Writer.PutNotes(ctx, n)
}

// pinEmptied pins the starts of this instance's mirrored logs that retention has emptied.
func (w *retentionWatch) pinEmptied(ctx context.Context, parts map[partkey.Key]*ledger.Partition, starts kadm.ListedOffsets) error {
	m := w.s.m
	var notes []*ledger.Note
	for k, e := range parts {
		cp, physical := e.Checkpoint, listedOffset(starts, k)
		if !m.owned.Has(e.Home) || e.Log.Open().Kind != epoch.Mirrored || e.Record.Shadow != nil || physical <= e.Log.Spans[0].PStart ||
			cp == nil || cp.Lineage != e.Record.Lineage || cp.StateEpoch < e.Record.CutAt || cp.P != physical {
			continue
		}
		n, err := pin(m.opts.View, e.Record, cp.V, physical)
		if err != nil {
			return err
		} else if n != nil {
			notes = append(notes, n)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, retentionEvery)
	defer cancel()
	if err := m.opts.Writer.PutNotes(ctx, notes...); err != nil {
		return fmt.Errorf("note the starts of empty logs: %w", err)
	}
	return nil
}
