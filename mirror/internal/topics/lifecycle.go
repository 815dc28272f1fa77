package topics

import (
	"context"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// [Next] decides what happens to a topic. This file gathers its facts, and four others act on its answers:
//
//   - sync.go for the topics that the source lists,
//   - deleted.go for those that the source has deleted,
//   - deleted_before_failback.go for those that it has deleted before the way back could take them over,
//   - destination.go for all that needs no source.

// life is what the ledger says about a topic.
type life struct {
	// Copy sums up the ledger records of its partitions. Here and Source in it are the topic's ids on both clusters.
	deletenote.Copy
	note  *deletenote.Fate // the ledger's entry about the topic's deletion on either cluster, or nil
	stage Ledger
}

func lifeOf(view *ledger.View, topic string) life {
	l := life{Copy: deletenote.CopyOf(view, topic)}
	l.note = deletenote.Of(view, topic) // after the records, because it is written before they are removed
	f := l.note
	copyGone := f.Over()
	switch {
	case copyGone && f.Step == deletenote.Ending: // The copy is deleted, and its ledger records are being removed.
		l.stage = Ending
	case copyGone && !l.Here.IsZero() && l.Here == f.Here:
		// The note says that the ledger records are removed, but this instance still sees some with that copy's id. They must not pass for
		// a copy that exists.
		l.stage = Ending
	case f.About(l.Copy) && f.Step == deletenote.Dropping:
		l.stage = Dropping // The source has deleted this very topic, and its copy is to be deleted too.
	case l.Begun && !l.Follows:
		l.stage = Own // It is failed over, and belongs to this cluster's clients.
	case l.Begun && l.Stopped:
		l.stage = Held // A switch has stopped it, and it is to be mirrored again.
	case l.Begun:
		l.stage = Following // It is mirrored.
	case l.Records > 0:
		l.stage = Announced // It has ledger records, but no copy has begun.
	case f.Barred(view):
		l.stage = Retired // Clients have deleted it here after a failover, so it must not be mirrored again.
	case f != nil:
		l.stage = Ended // Only the note is left, and the source's topic of that name may be mirrored.
	}
	return l
}

// unasked returns what stands for the source where it is not asked. A topic whose copy had not begun when the clients
// left a lost source is lost with it, and they may create it again.
func (l life) unasked() Side {
	if l.stage == Announced && l.Overtaken {
		return Absent
	}
	return Unknown
}

// renote replaces the note that l was made from by next, or removes it if next is nil. It does nothing if the note has
// changed meanwhile, because the decision may then be out of date.
func (lc *Local) renote(ctx context.Context, l life, next *deletenote.Fate) error {
	turn := &lc.noting[deletenote.Home(l.Topic)]
	if err := turn.Take(ctx); err != nil {
		return err
	}
	defer turn.End()
	switch now := deletenote.Of(lc.View, l.Topic); {
	case now.Err() != nil:
		return now.Err()
	case (now == nil) != (l.note == nil), now != nil && *now != *l.note:
		return nil
	case next == nil:
		return deletenote.Clear(ctx, lc.Writer, l.Topic)
	}
	return next.Put(ctx, lc.Writer)
}

// noteEnd notes that the records of a topic describe nothing any more.
func (lc *Local) noteEnd(ctx context.Context, l life) error {
	f := l.Fate(deletenote.Ending)
	f.Epoch = l.Epoch
	switch {
	case l.stage == Own:
		f.Cause = deletenote.Retired
		f.Switched = lc.View.ClientLocation(l.Mirror).OnThisCluster
		lc.Logger.Info("a failed-over topic was deleted, so its name is free for an ordinary topic", "topic", l.Topic)
	case l.stage == Announced || l.note.About(l.Copy):
		f.Cause = deletenote.Dropped
		lc.Logger.Info("a topic that the source has deleted or lost is gone here too", "topic", l.Topic)
	default:
		f.Cause = deletenote.Lost
		lc.Logger.Error("a mirrored topic was deleted on the destination, and is copied again if the source still has it", "topic", l.Topic)
	}
	return lc.renote(ctx, l, &f)
}

// Leaving reports whether a topic's partitions must not run, because their ledger records are being removed.
func (lc *Local) Leaving(topic string) bool {
	f := deletenote.Of(lc.View, topic)
	if Discarded(lc.View, topic) {
		return true // Its drill has ended.
	}
	return f != nil && f.Step == deletenote.Ending // Its copy has been deleted.
}

// Outlived reports whether t, which a sync has found, is an earlier topic of the same name than the one that the ledger record r is about.
// The partition's copy must not begin with the ids and configs of that one.
func (lc *Local) Outlived(t *Topic, r *ledger.PartitionState) bool {
	if r == nil || r.Begun() {
		return false
	}
	f := deletenote.Of(lc.View, r.Topic)
	switch {
	case t.rested:
		return true // The sync found a STOPPED topic, so a record whose copy has not begun is about a later one.
	case r.SourceTopicID != ledger.ID(t.Source.ID):
		return true // The source's topic had another id at that sync.
	}
	// The copy that the sync found on the destination has been deleted since.
	return f.Over() && !f.Here.IsZero() && f.Here == ledger.ID(t.Dest.ID)
}

// firstBump returns the bump with which a topic's copy begins. A second copy keeps the id that clients know, and they
// ignore metadata with a lower leader epoch than they have seen under that id.
func (lc *Local) firstBump(t *Topic) int32 {
	if f := deletenote.Of(lc.View, t.Source.Topic); f.Over() && f.Source == ledger.ID(t.Source.ID) {
		return f.Epoch + 1
	}
	return 0
}
