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

// The instance that mirrors a partition keeps a table of the source's producers in memory. After a restart, mirroring refills the table
// within moments. So the table is saved to the ledger only when a failover might come before the table is refilled. That is the case while
// the source is unreachable, and when the mirror shuts down for a restart or a reload.
const (
	maxSavedProducers = 256 // how many of each partition's newest producers are saved
	saveProducersWait = 2 * time.Second
)

// SavedNote holds the source's producers while a partition moves to another instance.
var SavedNote = ledger.Declare[savedProducerTable]("producers-saved", ledger.PerPartition, "9fd705b")

// savedProducerTable is a snapshot of the source's producers of one partition, stored in the ledger so that another instance can recognise
// their retried batches after a failover. It is valid until the partition's log is truncated or replaced.
type savedProducerTable struct {
	At time.Time `json:"at"`
	// Lineage is the id of the log's history, and CutAt rises with each truncation. Together they identify the log for which the table is
	// valid.
	Lineage string `json:"lineage"`
	CutAt   int64  `json:"cutAt"`
	producers.SavedTable

	// copiedAfterLoss means that the partition had already left this instance when the table was copied, at the time At. The field is not
	// stored.
	copiedAfterLoss bool
}

// describes reports whether s is valid for the partition's current log. Both s and p may be nil.
func (s *savedProducerTable) describes(p *ledger.Partition) bool {
	if s == nil || !topics.Bound(p) {
		// No table is saved, or the partition is not a copy of the source now. The partition may be unknown, STOPPED, or not yet truncated
		// by its failback.
		return false
	}
	// After the log was replaced or truncated, the table could refer to batches that are no longer in the log.
	return s.Lineage == p.Record.Lineage && s.CutAt == p.Record.CutAt
}

// supersedes reports whether the table s should be kept instead of other. That is the case if s reaches a higher source offset, and comes
// from an instance that mirrored the partition later. s may be nil.
func (s *savedProducerTable) supersedes(other *savedProducerTable) bool {
	switch {
	case s == nil:
		return false
	case s.Lineage != other.Lineage || s.CutAt < other.CutAt:
		return false // s belongs to another log, or dates from before a truncation that other already reflects.
	case s.Next <= other.Next:
		return false // s reaches no higher offset than other.
	}
	// Normally the table with the later time comes from the instance that mirrored the partition later. But other may have been copied only
	// after the partition had left its instance. Its time is then misleadingly late, and is ignored.
	return other.copiedAfterLoss || s.At.After(other.At)
}

// withSaved returns the producer table t, merged with the table from the instance that mirrored the partition before. That earlier table
// may be in the ledger, or still in co.Unsaved.
func (co *Coordinator) withSaved(k partkey.Key, t *producers.Table, end int64) *producers.Table {
	// Unsaved is read before the ledger, because the table may be moving from Unsaved to the ledger just now.
	u := co.Unsaved.get(k)
	// An error can be ignored, because the table itself says from which offset on it is complete.
	s, _ := SavedNote.Get(co.View, ledger.PartitionKey(k.Topic, k.Partition))
	p := co.View.Partition(k.Topic, k.Partition)
	if u.describes(p) && !s.supersedes(u) {
		s = u
	}
	if !s.describes(p) || s.Producers.Validate() != nil {
		return t
	}
	return t.MergedWith(s.SavedTable, end)
}

// tableSaver saves each partition's table of the source's producers to the ledger, when the source is unreachable or the partition leaves
// this instance. It keeps its own list of the partitions, because at a shutdown the mirror may already have dropped them.
type tableSaver struct {
	co      *Coordinator
	mirrors map[*Mirror]*mirrorTables
	failing bool
}

// mirrorTables tracks which partitions of one mirror have a changed table of the source's producers, so that only changed tables are saved
// to the ledger.
type mirrorTables struct {
	cursor  active.Cursor
	copied  map[Partition]int64 // the source offset at which each partition's table was last copied
	changed map[Partition]bool  // the partitions that have changed since their table was last copied
}

// collect copies producer tables into Unsaved: those of partitions that have left this instance, and the changed tables of mirrors whose
// source is unreachable. With ending, it copies all changed tables.
func (v *tableSaver) collect(ending bool) {
	for s, t := range v.mirrors {
		changed, lost := s.Host.Changed(&t.cursor)
		for _, p := range changed {
			t.changed[p] = true
			if _, known := t.copied[p]; !known {
				t.copied[p] = 0
			}
		}
		if lost {
			// The tables of partitions that have left this instance are copied first. If such a partition has come back, its new table is
			// then merged with the earlier table.
			for p := range t.copied {
				if !s.runs(p) {
					v.copy(t, p, true)
					delete(t.copied, p)
				}
			}
		}
		if ending || s.Source.Unreachable() {
			for p := range t.changed {
				v.copy(t, p, false)
			}
		}
	}
}

func (s *Mirror) runs(p Partition) bool {
	return s.Host.Partition(p.Key().Topic, p.Key().Partition) == p
}

func (v *tableSaver) copy(t *mirrorTables, p Partition, afterLoss bool) {
	delete(t.changed, p)
	rec, table, next := p.Producers()
	if rec == nil || next == 0 || next == t.copied[p] {
		return
	}
	t.copied[p] = next
	s := &savedProducerTable{At: time.Now().UTC(), Lineage: rec.Lineage, CutAt: rec.CutAt, copiedAfterLoss: afterLoss}
	s.SavedTable = v.co.withSaved(p.Key(), table, next).Save()
	s.Producers.KeepNewest(maxSavedProducers)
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
			// The table can't be saved now: an instance is too old to read it, it doesn't match the partition's log, or it would outlive a
			// deleted topic. It is kept in memory for a while, because an import of the ledger may still restore the partition.
			if time.Since(s.At) >= producers.IdleRetention {
				unsaved.forget(k)
			}
			continue
		}
		if stored, _ := SavedNote.Get(view, id); stored.supersedes(s) { // An unreadable ledger entry is useless, and is overwritten.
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

// Finish saves the changes to the partitions' producer tables since Run ended. Call it when no partition runs any more.
func (co *Coordinator) Finish(ctx context.Context) {
	co.saver.collect(true)
	if !co.saver.failing { // If the last save has failed, the shutdown must not wait for the unreachable ledger a second time.
		co.saver.save(ctx)
	}
}

// expireSaved deletes the saved tables that are older than their retention.
func (co *Coordinator) expireSaved(ctx context.Context, now time.Time) error {
	return co.Writer.PutNotes(ctx, SavedNote.Expired(co.View, func(id string, s *savedProducerTable) bool {
		return co.Owned.Has(ledger.PartitionFor(id, ledger.Partitions)) && now.Sub(s.At) >= producers.Retention
	})...)
}
