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

// After a failover, the proxy must recognise batches that producers send again although they are already mirrored. So the instance that
// mirrors a partition keeps a table of the source's producers and their last batches in memory. After a restart, mirroring refills the
// table within moments. So the table is saved to the ledger only when a failover might come before the table is refilled. That is the case
// while the source is unreachable, and when the mirror shuts down for a restart or a reload.
const (
	maxSavedProducers = 256 // how many of each partition's newest producers are saved
	saveProducersWait = 2 * time.Second
)

// SavedNote holds the last batches of the source's producers, for the next instance that mirrors a partition. With them, a producer's retry
// can be recognised after a failover.
var SavedNote = ledger.Declare[savedProducerTable]("producers-saved", ledger.PerPartition, "9fd705b")

// savedProducerTable is a snapshot of the source's producers of one partition, stored in the ledger so that another instance can recognise
// their retried batches after a failover. It is valid until the partition's log is truncated or replaced.
type savedProducerTable struct {
	At time.Time `json:"at"`
	// Lineage is an id that changes when the partition's log is replaced, or truncated for a failback. CutAt rises with each truncation.
	// Together they identify the log for which the table is valid.
	Lineage string `json:"lineage"`
	CutAt   int64  `json:"cutAt"`
	producers.SavedTable

	// copiedAfterLoss means that this snapshot was taken after the instance had ceased to mirror the partition. The content is then older
	// than At. The field is not stored.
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

// supersedes compares two snapshots of a partition's producers, and reports whether s should be kept instead of other. That is the case if
// s reaches a higher source offset, and comes from an instance that mirrored the partition later. s may be nil.
func (s *savedProducerTable) supersedes(other *savedProducerTable) bool {
	switch {
	case s == nil:
		return false
	case s.Lineage != other.Lineage || s.CutAt < other.CutAt:
		return false // s belongs to another log, or dates from before a truncation that other already reflects.
	case s.Next <= other.Next:
		return false // s reaches no higher offset than other.
	}
	// Normally the snapshot with the later time comes from the instance that mirrored the partition later. But an instance may take its
	// snapshot after it has ceased to mirror the partition (copiedAfterLoss). That time is misleadingly late, and is ignored.
	return other.copiedAfterLoss || s.At.After(other.At)
}

// withSaved returns the producer table t, merged with the table from the instance that mirrored the partition before. That earlier table
// may be in the ledger, or still in co.Unsaved.
func (co *Coordinator) withSaved(k partkey.Key, t *producers.Table, end int64) *producers.Table {
	// Unsaved is read before the ledger, because the table may be moving from Unsaved to the ledger just now.
	u := co.Unsaved.get(k)
	// An unreadable ledger entry is treated as missing. That is safe, because t stores the first offset that it covers, so the older
	// batches count as unknown.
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

// tableSaver saves the last batches of the source's producers to the ledger, so that another instance can recognise retries after a
// failover. It does so when the source is unreachable, or when this instance ceases to mirror a partition. It keeps its own list of the
// partitions, because at a shutdown the mirror may already have dropped them.
type tableSaver struct {
	co      *Coordinator
	mirrors map[*Mirror]*mirrorTables
	failing bool
}

// mirrorTables tracks, for one mirror, the partitions in which the state of the source's producers has changed. Only these partitions'
// producers need to be saved to the ledger again.
type mirrorTables struct {
	cursor  active.Cursor
	copied  map[Partition]int64 // the source offset of each partition's last snapshot of its producers
	changed map[Partition]bool  // the partitions that have changed since their table was last copied
}

// collect takes snapshots of the state of the source's producers, and puts them into Unsaved for the next write to the ledger. It covers
// the partitions that this instance has ceased to mirror. If the source is unreachable, or if ending is true, it also covers all partitions
// that have changed.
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
			// This instance may have lost a partition and got it back, so that an old and a new Partition exist for it. Each snapshot of
			// the producers is merged with the previous one. So the old Partition's snapshot must be taken first.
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
			// The snapshot of the producers can't be saved now, for one of three reasons. An instance is too old to read snapshots, the
			// partition's log doesn't match, or the topic was deleted. The snapshot stays in memory for a while, because importing a backup
			// of the ledger may make the log match again.
			if time.Since(s.At) >= producers.IdleRetention {
				unsaved.forget(k)
			}
			continue
		}
		if stored, _ := SavedNote.Get(view, id); stored.supersedes(s) {
			// The ledger already has a newer snapshot. An unreadable entry yields nil here, and so is overwritten.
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

// Finish saves the state of the source's producers to the ledger one last time, for the partitions that have changed after Run ended. Call
// it when no partition runs any more.
func (co *Coordinator) Finish(ctx context.Context) {
	co.saver.collect(true)
	if !co.saver.failing { // If the last save has failed, the shutdown must not wait for the unreachable ledger a second time.
		co.saver.save(ctx)
	}
}

// expireSaved deletes the ledger's snapshots of the source's producers once they are older than [producers.Retention].
func (co *Coordinator) expireSaved(ctx context.Context, now time.Time) error {
	return co.Writer.PutNotes(ctx, SavedNote.Expired(co.View, func(id string, s *savedProducerTable) bool {
		return co.Owned.Has(ledger.PartitionFor(id, ledger.Partitions)) && now.Sub(s.At) >= producers.Retention
	})...)
}
