package topics

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// chooseID decides which id clients see for a topic. It runs before the topic's
// first records are written, and at every sync after that (began).
//
// A new topic gets its source's id, so that clients which move here recognise it.
// A topic that exists here keeps the id that its clients know, because franz-go
// takes another id for another topic. With all set it gets the source's too, at a
// time when no partition is open for writes. So does a topic whose clients a switch
// has taken to the source, because they may know a newer topic of that name there.
// One that a reader has only named counts as new, because its writers will move here.
func (s *Syncer) chooseID(ctx context.Context, t *Topic, began, all bool) error {
	view := s.local.View
	name := t.Source.Topic
	want := ledger.ID(t.Source.ID)
	if c := view.ClientLocation(s.o.Name); c.Attempt > 0 && !c.OnThisCluster {
		all = true
	}
	if began && (!all || !s.copies(name, want)) {
		return nil
	}
	// noted is the id that the ledger tells the proxy to show. It is zero if clients see the brokers' own.
	noted, err := ledger.TopicIDNote.Value(view, name)
	if err != nil {
		return err
	}
	switch {
	case !began && view.HasTopic(name):
		return nil // the instance that wrote the first record has decided
	case !ledger.AllSupportMoves(view.Instances(), time.Now()):
		// An instance of an earlier version would go on showing the brokers' id, so ids would differ between connections (W2).
		if began {
			return nil
		}
		s.log.Warn("an instance of an earlier version is running, so clients will see the destination's own topic id: "+
			"after the upgrade, set topics.source_ids to all", "topic", name)
		want = ledger.ID{}
	case !began && s.knownToClients(view, name, t.taken):
		want = ledger.ID{} // The zero id means that clients see the destination's own, which they may know already.
	}

	switch {
	case want == noted:
		return nil
	case began && noted.IsZero() && want == view.TopicIDs(name).Own:
		return nil // The brokers here have the wanted id themselves (Own), so clients see it without an entry in the ledger.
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

// knownToClients reports whether clients may know a topic under the destination's id, because it exists here before it is
// mirrored. taken has its partitions that held records by then.
func (s *Syncer) knownToClients(view *ledger.View, topic string, taken map[int32]bool) bool {
	switch {
	case taken == nil:
		return false // The destination has no such topic yet.
	case len(taken) > 0:
		return true // It holds records.
	}
	// An empty topic counts as new if the brokers have created it only because a reader has named it.
	return !s.unwritten(view, topic)
}

// copies reports whether all partitions of a topic are bound to the source topic
// with the given id.
func (s *Syncer) copies(topic string, id ledger.ID) bool {
	all := !id.IsZero()
	s.local.View.EachOf(topic, func(p *ledger.Partition) {
		all = all && Bound(p) && p.Record.SourceTopicID == id
	})
	return all
}
