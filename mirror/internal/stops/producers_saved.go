package stops

import (
	"context"
	"maps"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/fate"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// A partition's table of producers lives in its owner's memory, and mirroring refills
// it within moments. It is saved only when a stop may come before that: when the source
// is away, and when the manager ends for a restart or a reload.
const (
	savedProducers    = 256 // the newest of each partition
	saveProducersWait = 2 * time.Second
)

// SavedNote holds the source's producers between two owners.
var SavedNote = ledger.Declare[savedTable]("producers-saved", ledger.PerPartition, "9fd705b")

// savedTable is the value of such a note. It is valid until the log is cut.
type savedTable struct {
	At      time.Time `json:"at"`
	Lineage string    `json:"lineage"`
	CutAt   int64     `json:"cutAt"`
	producers.Saved
}

// withSaved returns a table together with what the partition's earlier owner saved.
func (co *Coordinator) withSaved(k partkey.Key, t *producers.Table, end int64) *producers.Table {
	s, _ := SavedNote.Get(co.View, ledger.RecordKey(k.Topic, k.Partition)) // the table itself says from where on it is whole
	p := co.View.Partition(k.Topic, k.Partition)
	if s == nil || !topics.Bound(p) || s.Producers.Check() != nil || s.Lineage != p.Record.Lineage || s.CutAt != p.Record.CutAt {
		return t
	}
	return t.After(s.Saved, end)
}

// tableSaver remembers the partitions that run here. At the manager's end they may have left their engines.
type tableSaver struct {
	co      *Coordinator
	mirrors map[*Mirror]*tables
	// gone are the partitions that have left and are not saved yet. They all leave when the destination is away, and only this
	// instance knows their last batches when it is back.
	gone    map[Partition]*tables
	failing bool
}

// tables are those of one mirror.
type tables struct {
	seen    active.Cursor
	saved   map[Partition]int64 // the position at which each was last saved
	unsaved map[Partition]bool  // those that have changed since
}

// look saves the tables of sources that are away, and of partitions that have gone to
// another instance.
func (v *tableSaver) look(ctx context.Context, ending bool) {
	if v.mirrors == nil {
		v.mirrors, v.gone = map[*Mirror]*tables{}, map[Partition]*tables{}
		for _, s := range v.co.mirrors {
			v.mirrors[s] = &tables{saved: map[Partition]int64{}, unsaved: map[Partition]bool{}}
		}
	}
	due := map[Partition]*tables{}
	for s, t := range v.mirrors {
		changed, lost := s.Host.Changed(&t.seen)
		for _, p := range changed {
			t.unsaved[p] = true
			if _, known := t.saved[p]; !known {
				t.saved[p] = 0
			}
		}
		if ending || s.Source.Away() {
			for p := range t.unsaved {
				due[p] = t
			}
		}
		if !lost {
			continue
		}
		for p := range t.saved {
			if !s.runs(p) {
				v.gone[p] = t
			}
		}
	}
	if maps.Copy(due, v.gone); len(due) > 0 && ledger.AllServeMoves(v.co.View.Instances(), time.Now()) && !v.save(ctx, due) {
		return
	}
	for p, t := range v.gone {
		delete(t.saved, p)
		delete(t.unsaved, p)
	}
	clear(v.gone)
}

func (s *Mirror) runs(p Partition) bool {
	return s.Host.Partition(p.Key().Topic, p.Key().Partition) == p
}

func (v *tableSaver) save(ctx context.Context, due map[Partition]*tables) (ok bool) {
	var notes []*ledger.Note
	done := map[Partition]int64{}
	for p, t := range due {
		rec, table, next := p.Producers()
		if rec == nil || next == 0 || next == t.saved[p] {
			continue
		}
		if v.co.View.Partition(rec.Topic, rec.Partition) == nil || fate.Of(v.co.View, rec.Topic).Over() {
			continue // the note would outlive its topic
		}
		if later, _ := SavedNote.Get(v.co.View, rec.Key()); v.gone[p] != nil && later != nil && later.Lineage == rec.Lineage && later.CutAt >= rec.CutAt && later.Next > next {
			continue // a successor was quicker
		}
		s := savedTable{At: time.Now().UTC(), Lineage: rec.Lineage, CutAt: rec.CutAt}
		s.Saved = v.co.withSaved(p.Key(), table, next).Save()
		s.Producers.Keep(savedProducers)
		if len(s.Producers) > 0 {
			notes = append(notes, SavedNote.New(rec.Key(), s))
		}
		done[p] = next
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), saveProducersWait)
	defer cancel()
	if err := v.co.Writer.PutNotes(ctx, notes...); err != nil {
		if !v.failing {
			v.co.Logger.Info("the source's producers are not saved yet: the next instance may not recognise batches that are sent again", "err", err)
		}
		v.failing = true
		return false
	}
	v.failing = false
	for p, t := range due {
		if delete(t.unsaved, p); done[p] > 0 {
			t.saved[p] = done[p]
		}
	}
	return true
}

// expireSaved deletes the saved tables that are older than their retention.
func (co *Coordinator) expireSaved(ctx context.Context, now time.Time) error {
	return co.Writer.PutNotes(ctx, SavedNote.Expired(co.View, func(id string, s *savedTable) bool {
		return co.Owned.Has(ledger.PartitionFor(id, ledger.Partitions)) && now.Sub(s.At) >= producers.Retention
	})...)
}
