package mirror

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// A partition's table of producers lives in its owner's memory, and mirroring refills
// it within moments. It is saved only when a stop may come before that: when the source
// is away, and when the manager ends for a restart or a reload.
const (
	subjectSavedProducers = "producers-saved"
	savedProducers        = 256 // the newest of each partition
	saveProducersWait     = 2 * time.Second
)

// savedTable is the value of such a note. It is valid until the log is cut.
type savedTable struct {
	At      time.Time `json:"at"`
	Lineage string    `json:"lineage"`
	CutAt   int64     `json:"cutAt"`
	producers.Saved
}

// withSaved returns a table together with what the partition's earlier owner saved.
func (m *Manager) withSaved(k partkey.Key, t *producers.Table, end int64) *producers.Table {
	var s savedTable
	n, p := m.opts.View.Note(subjectSavedProducers, ledger.RecordKey(k.Topic, k.Partition)), m.opts.View.Partition(k.Topic, k.Partition)
	if n == nil || !topics.Bound(p) || n.Read(&s) != nil || s.Producers.Check() != nil || s.Lineage != p.Record.Lineage || s.CutAt != p.Record.CutAt {
		return t
	}
	return t.After(s.Saved, end)
}

// tableSaver remembers the partitions that run here, with the position at which each
// one's table was last saved. At the manager's end they may have left their engines.
type tableSaver struct {
	m     *Manager
	saved map[*Partition]int64
}

// look saves the tables of sources that are away, and of partitions that have gone to
// another instance.
func (v *tableSaver) look(ctx context.Context, ending bool) {
	running := make(map[*Partition]int64, len(v.saved))
	var due []*Partition
	for _, s := range v.m.sources {
		away, _ := s.reach.away()
		for _, p := range s.engine.all() {
			if running[p] = v.saved[p]; ending || !away.IsZero() {
				due = append(due, p)
			}
		}
	}
	for p := range v.saved {
		if _, ok := running[p]; !ok {
			due = append(due, p)
		}
	}
	if len(due) > 0 && ledger.AllServeMoves(v.m.opts.View.Instances(), time.Now()) {
		for p, next := range v.save(ctx, due) {
			if _, ok := running[p]; ok {
				running[p] = next
			}
		}
	}
	v.saved = running
}

// save returns the positions of the tables that it has saved.
func (v *tableSaver) save(ctx context.Context, due []*Partition) map[*Partition]int64 {
	var notes []*ledger.Note
	done := map[*Partition]int64{}
	for _, p := range due {
		rec, table, next := p.producerTable()
		if rec == nil || next == 0 || next == v.saved[p] {
			continue
		}
		s := savedTable{At: time.Now().UTC(), Lineage: rec.Lineage, CutAt: rec.CutAt}
		s.Saved = v.m.withSaved(partkey.Of(p.topic, p.partition), table, next).Save()
		s.Producers.Keep(savedProducers)
		if n, err := ledger.NewNote(subjectSavedProducers, rec.Key(), s); err == nil && len(s.Producers) > 0 {
			notes = append(notes, n)
		}
		done[p] = next
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), saveProducersWait)
	defer cancel()
	if err := v.m.opts.Writer.PutNotes(ctx, notes...); err != nil {
		v.m.log.Info("the source's producers were not saved: the next owner may not recognise batches that are sent again", "err", err)
		return nil
	}
	return done
}

// expireSaved deletes the saved tables that are older than their retention.
func (m *Manager) expireSaved(ctx context.Context, now time.Time) error {
	var gone []*ledger.Note
	for _, n := range m.opts.View.Notes(subjectSavedProducers) {
		var s savedTable
		if m.owned.Has(ledger.PartitionFor(n.ID, ledger.Partitions)) && n.Read(&s) == nil && now.Sub(s.At) >= producers.Retention {
			gone = append(gone, &ledger.Note{Subject: n.Subject, ID: n.ID})
		}
	}
	return m.opts.Writer.PutNotes(ctx, gone...)
}
