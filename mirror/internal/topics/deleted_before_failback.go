package topics

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
)

// After a switch, this cluster is the former source, and the clients use copies of its topics on the new source. This file calls the topics
// on this cluster originals. The mirror takes each original over by writing ledger entries for its partitions, and then mirrors into it.
//
// This file handles topics that clients delete on the new source before that takeover. This cluster's ledger has no entries for such a
// topic. But the source's ledger has a note about the deletion, whose SourceID is the original's topic id.

// deletedOriginals is used after a switch has moved the clients from this cluster to the other cluster, which is now the source. It returns
// the ledger entries about the topics that the clients have deleted there since. Such a topic may still exist on this cluster, where it is
// called the original. The parameter theirs is the other cluster's ledger.
func (s *Syncer) deletedOriginals(theirs *ledger.View) []*deletenote.Deletion {
	ignored := func(f *deletenote.Deletion) bool {
		switch {
		case !f.Switched || !f.BlocksMirroring(theirs) || !theirs.ClientLocation(f.Mirror).OnThisCluster:
			// Clients may still need the topic on this cluster, so f is ignored. The topic is obsolete on this cluster only if all of the
			// following are true:
			//   - The clients deleted the topic after a switch had moved them to the other cluster.
			//   - No failback of the topic has been requested since.
			//   - The clients are still on the other cluster.
			return true
		case f.SourceID.IsZero():
			// Without a topic id, the deleted topic's counterpart on this cluster can't be distinguished from another topic with the same
			// name.
			return true
		}
		return !s.o.Filter.Match(f.Topic)
	}
	return slices.DeleteFunc(deletenote.All(theirs), ignored)
}

// originalsDue returns the ids of this cluster's topics that clients have deleted on the other cluster, after a switch moved them there.
// Each id maps to whether topics.delete_after has passed since the deletion.
//
// When the result changes, the topics must be synced again. Other deletions are noticed because a mirrored topic disappears from the
// source's metadata, but these topics are not mirrored yet.
func (s *Syncer) originalsDue() map[ledger.ID]bool {
	theirs, _ := s.sourceLedger.Followed()
	if theirs == nil || !theirs.Fresh() {
		return nil
	}
	due := map[ledger.ID]bool{}
	for _, f := range s.deletedOriginals(theirs) {
		due[f.SourceID] = time.Since(f.At) >= s.o.DeleteAfter
	}
	return due
}

// shouldDeleteOriginal reports whether to delete a topic on this cluster that has been deleted on the other cluster, after a switch moved
// the clients there. The result is true only if a front has stored in the ledger that a client requested the deletion. Otherwise the other
// cluster may simply have lost the topic.
func (s *Syncer) shouldDeleteOriginal(theirs *ledger.View, f *deletenote.Deletion) bool {
	if s.o.DeleteAfter <= 0 {
		return false // Without topics.delete_after, this cluster keeps the topic.
	}
	// The front may have stored the deletion under the topic's id on either cluster.
	return !deletenote.TopicDeletedAt(theirs, f.Topic, f.SourceID).IsZero() || !deletenote.TopicDeletedAt(theirs, f.Topic, f.LocalID).IsZero()
}

// isDeletedOriginal reports whether the given topic on this cluster is left over from before a switch. That is the case if the clients have
// since deleted the topic on the other cluster, and this cluster's ledger has no entries for it yet.
//
// If the other cluster has a topic with that name now, it is a new topic. The new topic must not be mirrored into the leftover one, and the
// two must not be reported as a name conflict.
func (s *Syncer) isDeletedOriginal(have *kadm.TopicDetail) bool {
	theirs, _ := s.sourceLedger.Followed()
	return theirs != nil && !s.local.View.HasTopic(have.Topic) &&
		slices.ContainsFunc(s.deletedOriginals(theirs), func(f *deletenote.Deletion) bool { return f.SourceID == ledger.ID(have.ID) })
}

// blocksNewTopic reports whether an old topic on this cluster prevents the mirroring of a new source topic with the same name. The caller
// passes a topic that clients have deleted on the source since a switch, but that still exists on this cluster. The result is false during
// a switch, which is about to resolve the conflict.
func (s *Syncer) blocksNewTopic(topic string, r deletionScan) bool {
	_, again := r.found[topic]
	return again && !r.fenced && !s.local.View.ClientLocation(s.o.Name).Moving
}

// keepOriginals is used after a switch has moved the clients from this cluster to the other cluster. If the clients delete a topic there,
// the topic's original remains on this cluster. keepOriginals writes ledger entries for such an original in two cases:
//   - The original is to be kept.
//   - The clients have created a new topic with the same name, which can't be mirrored while the original exists.
//
// With these entries, Lockstep treats the original as a mirrored topic that the source has deleted, and warns the operator.
func (s *Syncer) keepOriginals(ctx context.Context, r deletionScan) {
	theirs, _ := s.sourceLedger.Followed()
	if theirs == nil || s.Deleted() || !theirs.Fresh() {
		return
	}
	for _, f := range s.deletedOriginals(theirs) {
		l := ledgerStateOf(s.local.View, f.Topic)
		unregistered := l.stage == None || l.stage == Ended // This cluster's ledger has no partition entries under this name.
		// takenOver is true if the mirror has begun to write ledger entries for this cluster's topic. Some partitions may still have no
		// entry.
		takenOver := l.stage == Mirroring && l.Here == f.SourceID
		if !unregistered && !takenOver {
			continue // The ledger has another topic under this name, or the original has since failed over or is being deleted.
		}
		if s.shouldDeleteOriginal(theirs, f) && !s.local.View.HasTopic(f.Topic) && !s.blocksNewTopic(f.Topic, r) {
			continue // Write no ledger entries for this topic. dropOriginals is to delete it, and skips topics that have entries.
		}

		have, err := s.lookupDestination(ctx, f.Topic)
		if err != nil || have == nil || ledger.ID(have.ID) != f.SourceID {
			continue // the next sync retries
		}
		var first []*ledger.PartitionState
		for p := range have.Partitions {
			if s.local.View.Partition(f.Topic, p) == nil && s.local.Owned.Has(ledger.PartitionOf(f.Topic, p)) {
				rec := s.initialState(partkey.Of(f.Topic, p), &Topic{Source: *have, takenOver: map[int32]bool{p: true}})
				rec.TopicID = f.SourceID
				rec.Log = *epoch.Adopt(nil, 0)
				first = append(first, rec)
			}
		}
		if err := errors.Join(s.local.Owned.PutAll(ctx, first)...); err != nil {
			s.log.Warn("a topic that clients have deleted since their switch is not noted yet", "topic", f.Topic, "err", err)
		}
	}
}

// dropOriginals is used after a switch has moved the clients from this cluster to the other cluster. If the clients delete a topic there,
// the topic's original remains on this cluster. dropOriginals deletes these originals, if topics.delete_after is set. It returns the reason
// for each topic that could not be deleted.
func (s *Syncer) dropOriginals(ctx context.Context, r deletionScan) map[string]string {
	theirs, _ := s.sourceLedger.Followed()
	if theirs == nil || s.Deleted() || !theirs.Fresh() {
		return nil
	}
	kept := map[string]string{}
	began := time.Now()
	for _, f := range s.deletedOriginals(theirs) {
		switch {
		case !r.covers(f.Topic):
			continue // Another instance is responsible for the topic, or the current failover or switch doesn't include it.
		case s.local.View.HasTopic(f.Topic):
			continue // The topic now has ledger entries, so it is handled like any copy of a deleted topic.
		case !s.shouldDeleteOriginal(theirs, f), s.blocksNewTopic(f.Topic, r):
			// Either the topic is to be kept on this cluster, or the source has a new topic with the same name, which can't be mirrored
			// while this topic exists. In both cases the operator must be warned, so keepOriginals handles the topic instead.
			continue
		}

		localPresence := func() Presence {
			presence, _ := queryAllBrokers(ctx, s.local.Client, []string{f.Topic}).compare(f.Topic, f.SourceID, 0)
			return presence
		}
		due := r.fenced || time.Since(f.At) >= s.o.DeleteAfter
		if !due || Next(Facts{Source: Absent, Destination: localPresence(), Stage: Suspended, Due: due}) != MarkForDeletion {
			continue
		}
		now, err := s.currentLedger(ctx, began)
		deleted := false
		if err == nil {
			deleted, err = s.dropOriginal(ctx, now, f)
		}
		if err != nil {
			s.log.Warn("a deletion does not follow", "topic", f.Topic, "err", err)
			kept[f.Topic] = notDeletedPrefix + err.Error()
			continue
		}
		// Wait until no broker lists the deleted topic, so that the next sync doesn't find it in stale metadata.
		for limit := time.Now().Add(brokersTimeout); deleted && localPresence() == Grown && time.Now().Before(limit); {
			backoff.Sleep(ctx, checkPause)
		}
	}
	return kept
}

// dropOriginal deletes a topic on this cluster that clients have deleted on the other cluster, after a switch moved them there. It does
// nothing if another instance has written ledger entries for the topic in the meantime. A topic with ledger entries counts as a mirrored
// topic that the source has deleted, and an operator may choose to keep it.
func (s *Syncer) dropOriginal(ctx context.Context, now ledger.SyncedView, f *deletenote.Deletion) (deleted bool, _ error) {
	if now.HasTopic(f.Topic) {
		return false, nil
	}
	s.log.Warn("clients have deleted a topic since their switch, and topics.delete_after is set: it is deleted here too", "topic", f.Topic)
	err := s.local.deleteByID(ctx, f.Topic, f.SourceID)
	return err == nil, err
}
