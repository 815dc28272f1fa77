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

// announced reports whether this instance may write a topic's first ledger records. Only the instance that mirrors partition 0, its owner,
// decides that a copy begins, of which of the source's topics it is, and which id it shows. The others follow its record, whatever they
// have found on the source. They might otherwise mix two topics that have had the same name.
func (s *Syncer) announced(t *Topic) bool {
	first := s.local.View.Partition(t.Source.Topic, 0)
	switch {
	case s.local.Owned.Has(deletenote.Home(t.Source.Topic)):
		return true // This instance owns partition 0.
	case first == nil:
		return false // The owner of partition 0 has not decided yet.
	case first.Record == nil || Begun(first):
		return true // The copy has begun. A record that can't be read counts as begun.
	}
	// The record of partition 0 must be of the topic that this instance has found, and not of another one of that name.
	return first.Record.SourceTopicID == ledger.ID(t.Source.ID)
}

// records writes the first ledger record of each new partition that this instance
// owns. It returns ErrPending while another instance's partitions have none.
func (s *Syncer) records(ctx context.Context, t *Topic, listed time.Time) error {
	name := t.Source.Topic
	if err := s.dropStrays(ctx, t); err != nil {
		return err
	}
	var missing []int32
	for p := range int32(len(t.Source.Partitions)) {
		if s.local.View.Partition(name, p) == nil {
			missing = append(missing, p)
		}
	}
	if len(missing) > 0 && s.overtaken(listed) {
		return ErrPending
	}
	pending := false
	var first []*ledger.PartitionState
	for _, p := range missing {
		if !s.local.Owned.Has(ledger.PartitionOf(name, p)) {
			pending = true // this instance still writes its own
			continue
		}
		first = append(first, s.record(partkey.Of(name, p), t))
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

// dropStrays removes this instance's first records of an earlier topic of the same name. The announcer may have begun the
// copy of its successor without seeing them, and they would never run.
func (s *Syncer) dropStrays(ctx context.Context, t *Topic) error {
	id := ledger.ID(t.Source.ID)
	begun := false
	var strays []*ledger.Partition
	s.local.View.EachOf(t.Source.Topic, func(e *ledger.Partition) {
		switch {
		case Begun(e):
			begun = begun || e.Record.SourceTopicID == id
		case e.Record != nil && e.Record.SourceTopicID != id && s.local.Owned.Has(e.LedgerPartition):
			strays = append(strays, e)
		}
	})
	for i := 0; begun && i < len(strays); i++ {
		if err := s.local.remove(ctx, strays[i]); err != nil {
			return err
		}
	}
	return nil
}

// overtaken reports whether the clients have left the source since it listed its topics, or are leaving it as lost. The
// switch would miss a partition that is added now, and that one might wait for a lost source for ever.
func (s *Syncer) overtaken(listed time.Time) bool {
	c := s.local.View.ClientLocation(s.o.Name)
	if c.Lost {
		return true // A switch --lost is moving the clients, and expects no response from the source.
	}
	switchedHere := c.OnThisCluster && !c.Moving // A switch has brought the clients to this cluster, and has ended at c.Since.
	return switchedHere && listed.Before(c.Since)
}

// record builds a partition's first ledger record. Clients see no data until a
// generation is added to it. A log that already holds records keeps the empty
// lineage, because other clusters' pairs refer to it by that.
func (s *Syncer) record(k partkey.Key, t *Topic) *ledger.PartitionState {
	id := s.State().Cluster
	lineage := epochstate.NewLineage()
	if t.taken[k.Partition] {
		lineage = ""
	}
	// A command left over from an earlier copy of the topic counts as obeyed.
	// Otherwise it would stop the new copy at once.
	cmd := s.local.View.Command(k.Topic, k.Partition)
	var seq int64
	if cmd != nil && cmd.Desired != epoch.StateMirroring {
		seq = cmd.Seq
	}
	return &ledger.PartitionState{
		CommandSeq: seq, Log: epoch.Log{Bump: s.local.firstBump(t)},
		Mirror: s.o.Name, Topic: k.Topic, Partition: k.Partition,
		State: epoch.StateLogAlignment, Desired: epoch.StateMirroring, StateEpoch: 1,
		Lineage: lineage, DiscardLocal: cmd != nil && cmd.DiscardLocal,
		SourceTopicID: ledger.ID(t.Source.ID), SourceCluster: id, Path: []string{id},
	}
}

// Begun reports whether a record refers to a destination topic that was
// created.
func Begun(e *ledger.Partition) bool {
	return e.Record != nil && e.Record.Begun()
}

// Bound reports whether a partition's ledger record ties it to the source and the mirror that it names, so that no other may write into it.
// It doesn't while it is STOPPED, nor after a new start until the log has been cut to what it shares with that source (BeforeCut).
func Bound(e *ledger.Partition) bool {
	if e == nil || e.Record == nil {
		return false
	}
	return e.Record.State.Active() && !(epoch.Book{Log: &e.Record.Log}).BeforeCut()
}

// MirroredEnd returns a source offset up to which a partition has surely been
// mirrored. On an instance that does not own the partition it lags by seconds.
func MirroredEnd(e *ledger.Partition) int64 {
	if t := e.Tail(); t.Known {
		return t.VEnd
	}
	if cp := e.Checkpoint; cp != nil && cp.Lineage == e.Record.Lineage && cp.StateEpoch >= e.Record.CutAt {
		return cp.V
	}
	return 0
}

// Discarded reports whether a topic is the stand-in of a drill that has ended.
func Discarded(view *ledger.View, topic string) bool {
	return ledger.IsDrillTopic(topic) && view.RunningDrill(topic) == nil
}

// holdsCleaner reports whether a partition of the topic has suspended compaction while its records are written anew. PartitionState.Cleaner keeps
// the topic's former configs for that time. A sync must not set those again meanwhile.
func holdsCleaner(view *ledger.View, topic string) (holds bool) {
	view.EachOf(topic, func(e *ledger.Partition) {
		if e.Record != nil && e.Record.Cleaner != nil {
			holds = true
		}
	})
	return holds
}
