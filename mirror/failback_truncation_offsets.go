package mirror

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/epochstate"
)

// Shared returns, for each STOPPED partition in states, the offset up to which the source has the same log. A failback would truncate the
// partition at that offset. The offset is -1 if the source's state would make a failback fail. Shared works on any instance that runs the
// mirror.
func (m *Manager) Shared(ctx context.Context, states []*ledger.PartitionState) ([]int64, error) {
	out := make([]int64, len(states))
	since := time.Now()
	ids := map[string]*engine.Cluster{} // the sources' topics, by mirror
	var topics []string
	for _, r := range states {
		topics = append(topics, r.Topic)
	}

	for i, r := range states {
		s := m.mirrorByName(r.Mirror)
		if s == nil {
			return nil, fmt.Errorf("this instance does not run mirror %s", r.Mirror)
		}
		if ids[r.Mirror] == nil {
			c, err := fetchCluster(ctx, s.client, slices.Compact(slices.Clone(topics)))
			if err != nil {
				return nil, errors.New("it does not answer")
			}
			ids[r.Mirror] = c
		}

		theirs := s.sourceStateSince(ctx, r.Topic, r.Partition, since)
		if theirs.Reading == epoch.Unreadable && !theirs.Bare {
			// An unreadable ledger must not count as an absent one (M5). The exception is Bare, which means that the source's topic is a
			// copy that the mirror reads directly from the brokers. In that case the trial run of the failback below (Rehearse) fails, and
			// the offset is -1.
			return nil, errors.New("its ledger can't be read")
		}

		self, source := s.clusterIDs()
		al := epoch.Alignment{Book: epochstate.BookOf(r, self), Cluster: source, Record: &theirs, Discard: true}
		if t := ids[r.Mirror].Topics[r.Topic]; t != nil {
			al.TopicID = epochstate.IDText(t.ID)
		}
		pair, _ := epoch.ChoosePair(theirs.PairsNow(al.TopicID), al.Book.Self, al.Book.Pairs, theirs.Identity(source, al.TopicID))
		switch {
		case al.Rehearse().Do == epoch.AlignFail:
			out[i] = -1
		case pair.None():
			out[i] = r.Log.Start // Nothing shows that the two logs share a record, so a failback would truncate the whole local log.
		default:
			out[i] = pair.LMO
		}
	}
	return out, nil
}
