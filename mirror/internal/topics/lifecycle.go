package topics

import (
	"context"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// [Next] decides what happens to a topic. This file gathers the input for Next, and four other files act on the result:
//   - sync.go handles the topics that the source lists.
//   - deleted.go handles the topics that the source has deleted.
//   - deleted_before_failback.go handles the topics that clients delete right after a switch, before mirroring back to this cluster has
//     begun.
//   - destination.go handles everything that needs no source.

// topicLedgerState is the ledger's information about one topic: a summary of its partitions' entries, its deletion note, and the lifecycle
// stage that follows from both. It is the basis for deciding whether to mirror, keep or delete the topic's copy.
type topicLedgerState struct {
	// Copy summarises the ledger entries of the topic's partitions. Its fields Here and Source are the topic's ids on this cluster and on
	// the source.
	deletenote.Copy
	note  *deletenote.Deletion // the ledger note about the topic's deletion on either cluster, or nil
	stage Stage
}

func ledgerStateOf(view *ledger.View, topic string) topicLedgerState {
	l := topicLedgerState{Copy: deletenote.CopyOf(view, topic)}
	// The note is read after the partitions' entries, because it is written before they are removed.
	l.note = deletenote.Of(view, topic)
	f := l.note
	copyGone := f.CopyGone()
	switch {
	case f.RemovesEntries():
		l.stage = Ending
	case copyGone && !l.Here.IsZero() && l.Here == f.LocalID:
		// The note says that the ledger entries have been removed, but this instance still sees entries with the deleted copy's id. They
		// must not be mistaken for an existing copy.
		l.stage = Ending
	case f.AppliesTo(l.Copy) && f.Step == deletenote.Dropping:
		l.stage = Dropping // The source has deleted this same topic, and its copy is to be deleted too.
	case l.Begun && !l.Follows:
		l.stage = FailedOver // The topic has failed over, and belongs to this cluster's clients.
	case l.Begun && l.Stopped:
		// The topic has failed over for a switch, but the clients are on the source. So it is STOPPED only until it fails back.
		l.stage = Suspended
	case l.Begun:
		l.stage = Mirroring // The topic is being mirrored.
	case l.Records > 0:
		l.stage = Registered // The topic has ledger entries, but copying has not begun.
	case f.BlocksMirroring(view):
		l.stage = Retired // Clients deleted the topic on this cluster after a failover, so it must not be mirrored again.
	case f != nil:
		l.stage = Ended // Only the deletion note is left, and a source topic with this name may be mirrored.
	}
	return l
}

// assumedSource returns what to assume about the source's topic when the source is not queried. The result is normally Unknown. It is
// Absent if a switch moved the clients away from a lost source before copying of the topic began. Such a topic is lost with the source, and
// clients may create it again.
func (l topicLedgerState) assumedSource() Presence {
	if l.stage == Registered && l.Overtaken {
		return Absent
	}
	return Unknown
}

// replaceNote replaces the deletion note l.note with next, or removes the note if next is nil. It does nothing if the note in the ledger
// has changed since l was read, because the caller's decision may then be out of date.
func (lc *Local) replaceNote(ctx context.Context, l topicLedgerState, next *deletenote.Deletion) error {
	_, err := lc.tryReplaceNote(ctx, l, next)
	return err
}

// tryReplaceNote is like replaceNote, and also reports whether it has changed the ledger. Only then may the caller log its decision.
func (lc *Local) tryReplaceNote(ctx context.Context, l topicLedgerState, next *deletenote.Deletion) (replaced bool, err error) {
	lock := &lc.noteLocks[deletenote.LedgerPartition(l.Topic)]
	if err := lock.Acquire(ctx); err != nil {
		return false, err
	}
	defer lock.Release()
	switch now := deletenote.Of(lc.View, l.Topic); {
	case now.Err() != nil:
		return false, now.Err()
	case (now == nil) != (l.note == nil), now != nil && *now != *l.note:
		return false, nil
	case next == nil:
		err = deletenote.Clear(ctx, lc.View, lc.Writer, l.Topic)
	default:
		err = next.Put(ctx, lc.Writer)
	}
	return err == nil, err
}

// markEnding stores a deletion note which says that the topic's copy is gone, and that its ledger entries are to be removed.
func (lc *Local) markEnding(ctx context.Context, l topicLedgerState) error {
	f := l.NewDeletion(deletenote.Ending)
	f.Epoch = l.Epoch
	log := lc.Logger.With("topic", l.Topic)
	var report func()
	switch {
	case l.stage == FailedOver:
		f.Cause = deletenote.Retired
		f.Switched = lc.View.ClientLocation(l.Mirror).OnThisCluster
		report = func() { log.Info("a failed-over topic was deleted, so its name is free for an ordinary topic") }
	case l.stage == Registered || l.note.AppliesTo(l.Copy):
		f.Cause = deletenote.Dropped
		report = func() { log.Info("a topic that the source has deleted or lost is gone here too") }
	case l.stage == Suspended:
		// Clients may have deleted the topic while they still used this cluster, and this instance has noticed that only after their switch.
		f.Cause = deletenote.Lost
		report = func() {
			log.Info("a topic was deleted here before it had failed back, and is copied again if the source has it")
		}
	default:
		f.Cause = deletenote.Lost
		report = func() {
			log.Error("a mirrored topic was deleted on the destination, and is copied again if the source still has it")
		}
	}
	replaced, err := lc.tryReplaceNote(ctx, l, &f)
	if replaced {
		report()
	}
	return err
}

// BeingRemoved reports whether a topic's ledger entries are being removed. Its partitions must not be mirrored during that time.
func (lc *Local) BeingRemoved(topic string) bool {
	return DrillEnded(lc.View, topic) || deletenote.Of(lc.View, topic).RemovesEntries()
}

// IsEarlierTopic reports whether t is out of date, because the topic has been deleted and created again since t was read from the clusters.
// r is the current ledger entry of one of the topic's partitions. If the result is true, copying of the partition must not begin with t's
// ids and configs.
func (lc *Local) IsEarlierTopic(t *Topic, r *ledger.PartitionState) bool {
	if r == nil || r.Begun() {
		return false
	}
	f := deletenote.Of(lc.View, r.Topic)
	switch {
	case t.stopped:
		// The topic was STOPPED at the sync, so it had been copied before. Copying has not begun for r, so r belongs to a later topic.
		return true
	case r.SourceTopicID != ledger.ID(t.Source.ID):
		return true // The source's topic had another id at that sync.
	}
	// The copy that the sync found on the destination has been deleted since.
	return f.CopyGone() && !f.LocalID.IsZero() && f.LocalID == ledger.ID(t.Dest.ID)
}

// initialEpochIncrement returns the number that the proxy initially adds to the leader epochs of a new copy. If a topic is copied a second
// time, it keeps the topic id that clients know. Its leader epochs must then be higher than before, because clients ignore metadata with a
// lower epoch than they have seen for that id.
func (lc *Local) initialEpochIncrement(t *Topic) int32 {
	if f := deletenote.Of(lc.View, t.Source.Topic); f.CopyGone() && f.SourceID == ledger.ID(t.Source.ID) {
		return f.Epoch + 1
	}
	return 0
}
