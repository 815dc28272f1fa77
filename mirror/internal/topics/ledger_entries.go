package topics

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
)

// mayRegister reports whether this instance may write the first ledger entries of a topic's partitions. Only the instance that mirrors
// partition 0 decides that copying begins, which source topic is copied, and which topic id clients see. The other instances follow
// partition 0's ledger entry, whatever they have found on the source. Otherwise the instances could mix two topics that had the same name.
func (s *Syncer) mayRegister(t *Topic) bool {
	first := s.local.View.Partition(t.Source.Topic, 0)
	switch {
	case s.local.Owned.Has(deletenote.LedgerPartition(t.Source.Topic)):
		return true // This instance owns partition 0.
	case first == nil:
		return false // The instance that mirrors partition 0 has not written that partition's ledger entry yet.
	case first.Record == nil || Begun(first):
		return true // Copying has begun. An unreadable ledger entry is treated as begun.
	}
	// Partition 0's ledger entry must refer to the topic that this instance found on the source, and not to another topic with the same
	// name.
	return first.Record.SourceTopicID == ledger.ID(t.Source.ID)
}

// registerPartitions writes the first ledger entry of each new partition that this instance owns. It returns ErrPending while a partition
// of another instance has no entry yet.
func (s *Syncer) registerPartitions(ctx context.Context, t *Topic, listed time.Time) error {
	name := t.Source.Topic
	if err := s.dropStaleEntries(ctx, t); err != nil {
		return err
	}
	var missing []int32
	for p := range int32(len(t.Source.Partitions)) {
		if s.local.View.Partition(name, p) == nil {
			missing = append(missing, p)
		}
	}
	if len(missing) > 0 && s.clientsLeftSince(listed) {
		return ErrPending
	}
	pending := false
	var first []*ledger.PartitionState
	for _, p := range missing {
		if !s.local.Owned.Has(ledger.PartitionOf(name, p)) {
			pending = true // Another instance must write this partition's entry. Go on with the remaining partitions.
			continue
		}
		first = append(first, s.initialState(partkey.Of(name, p), t))
	}
	for _, err := range s.local.Owned.PutAll(ctx, first) {
		if err != nil {
			return err
		}
	}
	if pending {
		return ErrPending
	}
	return nil
}

// dropStaleEntries handles a source topic that was deleted and created again before copying began. This instance may have written ledger
// entries for its partitions of the old topic. Another instance may then have begun to copy the new topic without seeing those entries.
//
// dropStaleEntries removes the old entries. A partition is entered in the ledger only if it has no entry, so these partitions would
// otherwise never be mirrored from the new topic.
func (s *Syncer) dropStaleEntries(ctx context.Context, t *Topic) error {
	id := ledger.ID(t.Source.ID)
	begun := false
	var stale []*ledger.Partition
	s.local.View.EachOf(t.Source.Topic, func(e *ledger.Partition) {
		switch {
		case Begun(e):
			begun = begun || e.Record.SourceTopicID == id
		case e.Record != nil && e.Record.SourceTopicID != id && s.local.Owned.Has(e.LedgerPartition):
			stale = append(stale, e)
		}
	})
	for i := 0; begun && i < len(stale); i++ {
		if err := s.local.removePartition(ctx, stale[i]); err != nil {
			return err
		}
	}
	return nil
}

// clientsLeftSince reports whether a switch has moved the clients away from the source after the given time. The result is also true while
// the clients are leaving a source that was declared lost.
//
// If the result is true, the caller must not enter new partitions in the ledger from a topic list that was fetched at the given time. The
// switch would not fail these partitions over, so they might wait for a lost source for ever.
func (s *Syncer) clientsLeftSince(listed time.Time) bool {
	c := s.local.View.ClientLocation(s.o.Name)
	if c.Lost {
		return true // A switch --lost is moving the clients, and expects no response from the source.
	}
	switchEnded := c.OnThisCluster && !c.Moving // A switch has moved the clients to this cluster, and ended at c.Since.
	return switchEnded && listed.Before(c.Since)
}

// initialState builds a partition's first ledger entry. Clients see no records until the mirror adds the first mirrored range of the log to
// the entry.
//
// The entry includes the log's lineage, which is the id of the log's history. A new log gets a random lineage. A log that already contains
// records has had the default lineage "" so far. It keeps that value, because other clusters' ledgers have already stored it for this log.
func (s *Syncer) initialState(k partkey.Key, t *Topic) *ledger.PartitionState {
	id := s.State().Cluster
	lineage := epochstate.NewLineage()
	if t.takenOver[k.Partition] {
		lineage = ""
	}
	// The ledger may still contain a command, such as a failover request, for an earlier copy of the topic. That command is marked as done,
	// or it would fail the new copy over at once.
	cmd := s.local.View.Command(k.Topic, k.Partition)
	var seq int64
	if cmd != nil && cmd.Desired != epoch.StateMirroring {
		seq = cmd.Seq
	}
	return &ledger.PartitionState{
		CommandSeq: seq, Log: epoch.Log{Bump: s.local.initialEpochIncrement(t)},
		Mirror: s.o.Name, Topic: k.Topic, Partition: k.Partition,
		State: epoch.StateLogAlignment, Desired: epoch.StateMirroring, StateEpoch: 1,
		Lineage: lineage, DiscardLocal: cmd != nil && cmd.DiscardLocal,
		SourceTopicID: ledger.ID(t.Source.ID), SourceCluster: id, Path: []string{id},
	}
}

// Begun reports whether, according to a partition's ledger entry, the topic has been created on the destination.
func Begun(e *ledger.Partition) bool {
	return e.Record != nil && e.Record.Begun()
}

// Bound reports whether a partition is reserved for the source and the mirror that its ledger entry names. No other source or mirror may
// then write into the partition. A STOPPED partition is not bound. After a failback, the partition becomes bound once its log has been
// truncated to the records that it shares with the source.
func Bound(e *ledger.Partition) bool {
	if e == nil || e.Record == nil {
		return false
	}
	return e.Record.State.Active() && !(epoch.Book{Log: &e.Record.Log}).BeforeCut()
}

// MirroredEnd returns a source offset up to which a partition has certainly been mirrored. On an instance that doesn't mirror the partition
// itself, the result lags by some seconds.
func MirroredEnd(e *ledger.Partition) int64 {
	if t := e.Tail(); t.Known {
		return t.VEnd
	}
	if cp := e.Checkpoint; cp != nil && cp.Lineage == e.Record.Lineage && cp.StateEpoch >= e.Record.CutAt {
		return cp.V
	}
	return 0
}

// DrillEnded reports whether a topic is the stand-in topic of a drill that has ended.
func DrillEnded(view *ledger.View, topic string) bool {
	return ledger.IsDrillTopic(topic) && view.RunningDrill(topic) == nil
}

// cleanerPaused reports whether Lockstep has turned a topic's compaction off while it writes some of a partition's records again. The
// original compaction configs are saved in that partition's ledger entry. Copying the source's configs must not turn compaction back on
// during that time.
func cleanerPaused(view *ledger.View, topic string) (paused bool) {
	view.EachOf(topic, func(e *ledger.Partition) {
		if e.Record != nil && e.Record.Cleaner != nil {
			paused = true
		}
	})
	return paused
}
