package topics

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger/fate"
)

// dropOriginals lets those deletions follow that came too soon after a switch for this mirror to take the topic over.
// The ledger here doesn't know such a topic, but the source's names its id. It returns why topics are still here.
func (s *Syncer) dropOriginals(ctx context.Context, r review) map[string]string {
	theirs, _ := s.theirs.Followed()
	if theirs == nil || s.o.DeleteAfter <= 0 || s.Deleted() || r.now && s.theirs.Await(ctx, theirs, r.listed) != nil || !theirs.Fresh() {
		return nil
	}
	kept := map[string]string{}
	for _, f := range fate.All(theirs) {
		// Only a switch proves that no client uses the topic here any more.
		if !f.Switched || !f.Barred(theirs) || theirs.Switch(f.Mirror).Side != epoch.SideDestination || f.Source.IsZero() ||
			!r.means(f.Topic) || !s.o.Filter.Match(f.Topic) || s.local.View.Topic(f.Topic) {
			continue
		}
		here := func() Side {
			side, _ := askAll(ctx, s.local.Client, []string{f.Topic}).of(f.Topic, f.Source, 0)
			return side
		}
		due := r.now || time.Since(f.At) >= s.o.DeleteAfter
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
