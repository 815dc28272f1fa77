package failover

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/producers"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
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

// savedTable is the value of such a note, which is an entry of the ledger. It is valid until the log is cut. Lineage names one
// unbroken history of the log, and CutAt rises with each cut. Next is the source offset up to which the table has seen the batches.
type savedTable struct {
	At      time.Time `json:"at"`
	Lineage string    `json:"lineage"`
	CutAt   int64     `json:"cutAt"`
	producers.Saved

	left bool // the partition had left this instance, at some time before At; it is not stored
}

// describes reports whether s is about the log that a partition has now. Either may be nil.
func (s *savedTable) describes(p *ledger.Partition) bool {
	if s == nil || !topics.Bound(p) {
		return false // Nothing is saved, or the log is no copy now: it is unknown, STOPPED, or not yet cut by its failback.
	}
	// After the log was replaced or cut, the table could name batches that the log lacks.
	return s.Lineage == p.Record.Lineage && s.CutAt == p.Record.CutAt
}

// overtakes reports whether s reaches further than another table, because a later owner was quicker to save. s may be nil.
func (s *savedTable) overtakes(other *savedTable) bool {
	switch {
	case s == nil:
		return false
	case s.Lineage != other.Lineage || s.CutAt < other.CutAt:
		return false // It is about another log, or from before a cut that the other table knows of.
	case s.Next <= other.Next:
		return false // It reaches no further.
	}
	// The later time shows the later owner. But if the other table was copied only after its instance had lost the partition, its
	// time is too late, and so proves nothing.
	return other.left || s.At.After(other.At)
}

// withSaved returns a table together with what the partition's earlier owner saved, or has yet to save.
func (co *Coordinator) withSaved(k partkey.Key, t *producers.Table, end int64) *producers.Table {
	u := co.Unsaved.get(k)                                                    // before the ledger, to which it may be moving just now
	s, _ := SavedNote.Get(co.View, ledger.PartitionKey(k.Topic, k.Partition)) // the table itself says from where on it is whole
	p := co.View.Partition(k.Topic, k.Partition)
	if u.describes(p) && !s.overtakes(u) {
		s = u
	}
	if !s.describes(p) || s.Producers.Check() != nil {
		return t
	}
	return t.After(s.Saved, end)
}

// tableSaver remembers the partitions that run here. At the manager's end they may have left their engines.
type tableSaver struct {
	co      *Coordinator
	mirrors map[*Mirror]*tables
	failing bool
}

// tables are those of one mirror.
type tables struct {
	seen    active.Cursor
	copied  map[Partition]int64 // the position at which each was last copied
	changed map[Partition]bool  // since then
}

// look copies into Unsaved the tables of sources that are away, and of partitions that have left.
func (v *tableSaver) look(ending bool) {
	for s, t := range v.mirrors {
		changed, lost := s.Host.Changed(&t.seen)
		for _, p := range changed {
			t.changed[p] = true
			if _, known := t.copied[p]; !known {
				t.copied[p] = 0
			}
		}
		if lost { // these go first, because the table of a partition that has come back builds on them
			for p := range t.copied {
				if !s.runs(p) {
					v.copy(t, p, true)
					delete(t.copied, p)
				}
			}
		}
		if ending || s.Source.Away() {
			for p := range t.changed {
				v.copy(t, p, false)
			}
		}
	}
}

func (s *Mirror) runs(p Partition) bool {
	return s.Host.Partition(p.Key().Topic, p.Key().Partition) == p
}

func (v *tableSaver) copy(t *tables, p Partition, left bool) {
	delete(t.changed, p)
	rec, table, next := p.Producers()
	if rec == nil || next == 0 || next == t.copied[p] {
		return
	}
	t.copied[p] = next
	s := &savedTable{At: time.Now().UTC(), Lineage: rec.Lineage, CutAt: rec.CutAt, left: left}
	s.Saved = v.co.withSaved(p.Key(), table, next).Save()
	s.Producers.Keep(savedProducers)
	if len(s.Producers) > 0 {
		v.co.Unsaved.put(p.Key(), s)
	}
}

// save moves tables from Unsaved to the ledger.
func (v *tableSaver) save(ctx context.Context) {
	view, unsaved := v.co.View, v.co.Unsaved
	var notes []*ledger.Note
	var saved []partkey.Key
	understood := ledger.AllSupportMoves(view.Instances(), time.Now())
	for k, s := range unsaved.all() {
		id := ledger.PartitionKey(k.Topic, k.Partition)
		if !understood || !s.describes(view.Partition(k.Topic, k.Partition)) || deletenote.Of(view, k.Topic).CopyGone() {
			// A note would outlive a deleted topic. But an import of the ledger may yet bring the partition back.
			if time.Since(s.At) >= producers.KeptFor {
				unsaved.forget(k)
			}
			continue
		}
		if stored, _ := SavedNote.Get(view, id); stored.overtakes(s) { // a note that can't be read is of no use to anybody
			unsaved.forget(k)
			continue
		}
		notes = append(notes, SavedNote.New(id, *s))
		saved = append(saved, k)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), saveProducersWait)
	defer cancel()
	err := v.co.Writer.PutNotes(ctx, notes...)
	if err == nil {
		unsaved.forget(saved...)
	} else if !v.failing {
		v.co.Logger.Info("the source's producers are not saved yet: the next instance may not recognise batches that are sent again",
			"err", err)
	}
	v.failing = err != nil
}

// Finish saves what the partitions have seen since Run ended. Call it when none of them runs any more.
func (co *Coordinator) Finish(ctx context.Context) {
	co.saver.look(true)
	if !co.saver.failing { // the process must not wait twice for a ledger that is away
		co.saver.save(ctx)
	}
}

// expireSaved deletes the saved tables that are older than their retention.
func (co *Coordinator) expireSaved(ctx context.Context, now time.Time) error {
	return co.Writer.PutNotes(ctx, SavedNote.Expired(co.View, func(id string, s *savedTable) bool {
		return co.Owned.Has(ledger.PartitionFor(id, ledger.Partitions)) && now.Sub(s.At) >= producers.Retention
	})...)
}
