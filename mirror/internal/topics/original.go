package topics

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/fate"
)

// Clients may delete a topic so soon after a switch that this mirror has not yet taken its original over. The ledger here
// doesn't know such a topic, but the source's names its id.

// originals returns the source's notes about those deletions.
func (s *Syncer) originals(theirs *ledger.View) []*fate.Fate {
	return slices.DeleteFunc(fate.All(theirs), func(f *fate.Fate) bool {
		// Only a switch proves that no client uses the topic here any more.
		return !f.Switched || !f.Barred(theirs) || theirs.Switch(f.Mirror).Side != epoch.SideDestination || f.Source.IsZero() || !s.o.Filter.Match(f.Topic)
	})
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

// follows reports whether the deletion of an original is one that follows, because a client has made it through a front.
func (s *Syncer) follows(theirs *ledger.View, f *fate.Fate) bool {
	return s.o.DeleteAfter > 0 && (!fate.Witnessed(theirs, f.Topic, f.Source).IsZero() || !fate.Witnessed(theirs, f.Topic, f.Here).IsZero())
}

// keepOriginals gives the other originals the records of a take-over. From then on they are like any copy whose source
// has deleted its topic, and the operator is warned.
func (s *Syncer) keepOriginals(ctx context.Context) {
	theirs, _ := s.theirs.Followed()
	if theirs == nil || s.Deleted() || !theirs.Fresh() {
		return
	}
	for _, f := range s.originals(theirs) {
		if l := s.local.lifeOf(f.Topic); l.stage != None && l.stage != Ended && (l.stage != Following || l.Here != f.Source) {
			continue
		}
		if s.follows(theirs, f) && !s.local.View.Topic(f.Topic) {
			continue
		}
		have, err := s.destination(ctx, f.Topic)
		if err != nil || have == nil || ledger.ID(have.ID) != f.Source {
			continue // the next sync looks again
		}
		var first []*ledger.Record
		for p := range have.Partitions {
			if s.local.View.Partition(f.Topic, p) == nil && s.local.Owned.Has(ledger.PartitionOf(f.Topic, p)) {
				r := s.record(partkey.Of(f.Topic, p), &Topic{Source: *have, taken: map[int32]bool{p: true}})
				r.TopicID, r.Log = f.Source, *epoch.Adopt(nil, 0)
				first = append(first, r)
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
	for _, f := range s.originals(theirs) {
		if !r.means(f.Topic) || s.local.View.Topic(f.Topic) || !s.follows(theirs, f) {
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
		s.log.Warn("clients have deleted a topic since their switch, and topics.delete_after is set: it is deleted here too", "topic", f.Topic)
		if err := s.local.deleteByID(ctx, f.Topic, f.Source); err != nil {
			s.log.Warn("a deletion does not follow", "topic", f.Topic, "err", err)
			kept[f.Topic] = stillHere + err.Error()
			continue
		}
		// The sync that follows must not meet the old topic at a broker that lags.
		for limit := time.Now().Add(witnessWait); here() == Grown && time.Now().Before(limit); {
			backoff.Sleep(ctx, lookPause)
		}
	}
	return kept
}
