package topics

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// chooseID decides which topic id clients see for a mirrored topic. It runs before the topic's first ledger entries are written, and again
// at every later sync of the topics. The parameter began is true once copying has begun.
//
// A topic that is new on this cluster gets the source's id, so that clients that move here recognise the topic. An empty topic that this
// cluster's brokers have auto-created for a consumer counts as new, because its producers will move to this cluster.
//
// A topic that already exists on this cluster keeps the id that its clients know, because franz-go treats a different id as a different
// topic. There are two exceptions, in which an existing topic gets the source's id while none of its partitions is writable:
//   - The parameter all is true, because of the setting `topics.source_ids: all`.
//   - A switch has moved the clients from this cluster to the other one. The topic may have been created again there, and the clients would
//     then know the new id.
func (s *Syncer) chooseID(ctx context.Context, t *Topic, began, all bool) error {
	view := s.local.View
	name := t.Source.Topic
	want := ledger.ID(t.Source.ID)
	if c := view.ClientLocation(s.o.Name); c.Attempt > 0 && !c.OnThisCluster {
		all = true
	}
	if began && (!all || !s.isCopyOf(name, want)) {
		return nil
	}
	// stored is the id that the proxy shows according to the ledger. It is zero if clients see the brokers' own id.
	stored, err := ledger.TopicIDNote.Value(view, name)
	if err != nil {
		return err
	}
	switch {
	case !began && view.HasTopic(name):
		return nil // the instance that wrote the first ledger entry has chosen the id
	case !ledger.AllSupportMoves(view.Instances(), time.Now()):
		// An instance of an earlier Lockstep release is running, and always shows the brokers' own topic id. Clients would see different
		// ids, depending on the instance that they connect to (W2).
		if began {
			return nil
		}
		s.log.Warn("an instance of an earlier version is running, so clients will see the destination's own topic id: "+
			"after the upgrade, set topics.source_ids to all", "topic", name)
		want = ledger.ID{}
	case !began && s.knownToClients(view, name, t.takenOver):
		want = ledger.ID{} // With the zero id, clients see the destination's own id, which they may already know.
	}

	switch {
	case want == stored:
		return nil
	case began && stored.IsZero() && want == view.TopicIDs(name).Own:
		return nil // The destination's brokers already have the wanted id, so clients see it without a ledger entry.
	}

	n := ledger.TopicIDNote.New(name, want)
	if want.IsZero() {
		n = n.Tombstone()
	}
	err = s.local.Writer.PutNotes(ctx, n)
	if err == nil && began {
		s.log.Info("clients see the source's topic id from now on", "topic", name, "id", want)
	}
	return err
}

// knownToClients reports whether clients may already know a topic by its id on the destination. That is possible if the topic existed on
// the destination before mirroring began. The parameter taken lists the partitions that contained records before mirroring, and is nil if
// the topic didn't exist.
func (s *Syncer) knownToClients(view *ledger.View, topic string, taken map[int32]bool) bool {
	switch {
	case taken == nil:
		return false // The destination has no such topic yet.
	case len(taken) > 0:
		return true // The topic contains records.
	}
	// An empty topic is treated as new if the brokers created it only because a consumer requested it.
	return !s.isAutoCreated(view, topic)
}

// isCopyOf reports whether all partitions of a topic are being mirrored from the source topic with the given id.
func (s *Syncer) isCopyOf(topic string, id ledger.ID) bool {
	all := !id.IsZero()
	s.local.View.EachOf(topic, func(p *ledger.Partition) {
		all = all && Bound(p) && p.Record.SourceTopicID == id
	})
	return all
}
