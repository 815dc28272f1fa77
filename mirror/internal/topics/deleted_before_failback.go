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

// After a switch, this cluster is the former source, and its topics are the originals of those that the clients now use. The mirror takes
// each original over, by writing ledger records for its partitions, and then mirrors into it. Clients may delete a topic on the new source
// before that. The ledger here doesn't know such a topic, but the source's (theirs) has a note about the deletion, whose Source is the
// original's id.

// originals returns the source's notes about those deletions.
func (s *Syncer) originals(theirs *ledger.View) []*deletenote.Fate {
	ignored := func(f *deletenote.Fate) bool {
		switch {
		case !f.Switched || !f.Barred(theirs) || !theirs.ClientLocation(f.Mirror).OnThisCluster:
			// The note is ignored, because clients may still need the original. It counts only if they have deleted the topic after a
			// switch to the source (Switched), no failback has asked for it since (Barred), and they are still there. Here means the source
			// in its own ledger.
			return true
		case f.Source.IsZero():
			return true // Without an id, the original can't be told from another topic of its name.
		}
		return !s.o.Filter.Match(f.Topic)
	}
	return slices.DeleteFunc(deletenote.All(theirs), ignored)
}

// originalsDue says for each of those originals whether topics.delete_after has passed. No look at the source's topics
// shows when that changes, because this mirror doesn't know them.
func (s *Syncer) originalsDue() map[ledger.ID]bool {
	theirs, _ := s.theirs.Followed()
	if theirs == nil || !theirs.Fresh() {
		return nil
	}
	due := map[ledger.ID]bool{}
	for _, f := range s.originals(theirs) {
		due[f.Source] = time.Since(f.At) >= s.o.DeleteAfter
	}
	return due
}

// follows reports whether the original is to be deleted too. That needs a front's record that a client has asked for the deletion
// (Witnessed), because the source might otherwise just have lost the topic.
func (s *Syncer) follows(theirs *ledger.View, f *deletenote.Fate) bool {
	if s.o.DeleteAfter <= 0 {
		return false // Without topics.delete_after, every original is kept.
	}
	// The front may have noted the deletion under the topic's id on either cluster.
	return !deletenote.Witnessed(theirs, f.Topic, f.Source).IsZero() || !deletenote.Witnessed(theirs, f.Topic, f.Here).IsZero()
}

// isOriginal reports whether a topic here is such an original, and has no records yet. The source's topic of that name is
// then its successor, which must neither be mirrored into it nor call it a stranger.
func (s *Syncer) isOriginal(have *kadm.TopicDetail) bool {
	theirs, _ := s.theirs.Followed()
	return theirs != nil && !s.local.View.HasTopic(have.Topic) &&
		slices.ContainsFunc(s.originals(theirs), func(f *deletenote.Fate) bool { return f.Source == ledger.ID(have.ID) })
}

// inTheWay reports whether an original keeps its successor from being mirrored, and no switch is about to end that.
func (s *Syncer) inTheWay(topic string, r review) bool {
	_, again := r.found[topic]
	return again && !r.fenced && !s.local.View.ClientLocation(s.o.Name).Moving
}

// keepOriginals gives the records of a take-over to the originals that stay, or that are in the way. From then on they are
// like any copy whose source has deleted its topic, and the operator is warned.
func (s *Syncer) keepOriginals(ctx context.Context, r review) {
	theirs, _ := s.theirs.Followed()
	if theirs == nil || s.Deleted() || !theirs.Fresh() {
		return
	}
	for _, f := range s.originals(theirs) {
		l := lifeOf(s.local.View, f.Topic)
		unrecorded := l.stage == None || l.stage == Ended // The ledger here has no records under this name.
		// The take-over has begun, but some partitions may still lack their ledger record.
		takenOver := l.stage == Following && l.Here == f.Source
		if !unrecorded && !takenOver {
			continue // The ledger has another topic under this name, or the original has since been stopped or is being deleted.
		}
		if s.follows(theirs, f) && !s.local.View.HasTopic(f.Topic) && !s.inTheWay(f.Topic, r) {
			continue // The original is to be deleted, and ledger records would keep dropOriginals from that.
		}

		have, err := s.destination(ctx, f.Topic)
		if err != nil || have == nil || ledger.ID(have.ID) != f.Source {
			continue // the next sync looks again
		}
		var first []*ledger.PartitionState
		for p := range have.Partitions {
			if s.local.View.Partition(f.Topic, p) == nil && s.local.Owned.Has(ledger.PartitionOf(f.Topic, p)) {
				rec := s.record(partkey.Of(f.Topic, p), &Topic{Source: *have, taken: map[int32]bool{p: true}})
				rec.TopicID = f.Source
				rec.Log = *epoch.Adopt(nil, 0)
				first = append(first, rec)
			}
		}
		if err := errors.Join(s.local.Owned.PutAll(ctx, first)...); err != nil {
			s.log.Warn("a topic that clients have deleted since their switch is not noted yet", "topic", f.Topic, "err", err)
		}
	}
}

// dropOriginals lets the deletions follow, if the mirror is configured so. It returns why topics are still here.
func (s *Syncer) dropOriginals(ctx context.Context, r review) map[string]string {
	theirs, _ := s.theirs.Followed()
	if theirs == nil || s.Deleted() || !theirs.Fresh() {
		return nil
	}
	kept := map[string]string{}
	began := time.Now()
	for _, f := range s.originals(theirs) {
		switch {
		case !r.means(f.Topic):
			continue // Another instance is responsible for the topic, or the failover or switch at hand leaves it out.
		case s.local.View.HasTopic(f.Topic):
			continue // The original has got ledger records, so it is treated like any copy.
		case !s.follows(theirs, f), s.inTheWay(f.Topic, r):
			// The original is to stay, or a new topic of its name waits for it to go. keepOriginals gives it ledger records, so that the
			// operator is warned.
			continue
		}

		here := func() Side {
			side, _ := askAll(ctx, s.local.Client, []string{f.Topic}).of(f.Topic, f.Source, 0)
			return side
		}
		due := r.fenced || time.Since(f.At) >= s.o.DeleteAfter
		if !due || Next(Facts{Source: Absent, Destination: here(), Ledger: Held, Due: due}) != Drop {
			continue
		}
		now, err := s.current(ctx, began)
		deleted := false
		if err == nil {
			deleted, err = s.dropOriginal(ctx, now, f)
		}
		if err != nil {
			s.log.Warn("a deletion does not follow", "topic", f.Topic, "err", err)
			kept[f.Topic] = stillHere + err.Error()
			continue
		}
		// The sync that follows must not meet the old topic at a broker that lags.
		for limit := time.Now().Add(witnessWait); deleted && here() == Grown && time.Now().Before(limit); {
			backoff.Sleep(ctx, lookPause)
		}
	}
	return kept
}

// dropOriginal deletes an original, unless another instance has given it records. It is like any copy then, which an operator may keep.
func (s *Syncer) dropOriginal(ctx context.Context, now ledger.SyncedView, f *deletenote.Fate) (deleted bool, _ error) {
	if now.HasTopic(f.Topic) {
		return false, nil
	}
	s.log.Warn("clients have deleted a topic since their switch, and topics.delete_after is set: it is deleted here too", "topic", f.Topic)
	err := s.local.deleteByID(ctx, f.Topic, f.Source)
	return err == nil, err
}
