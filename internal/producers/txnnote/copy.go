package txnnote

import (
	"context"

	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// maxConcurrentCopies is the number of transactional ids that are copied concurrently, so that their writes share round trips.
const maxConcurrentCopies = 32

// CopyTo copies to another Store all that transactional producers need in order to continue after the latest switch to a cluster. The
// parameter side says whether that cluster is the source or the destination.
//
// For each producer that has moved, CopyTo copies the new producer id ([Adoption]) and the sequence numbers of the first batches. It copies
// the state of the transactional ids at the switch ([Snapshot]) last, so the snapshot's presence shows that the copy is complete.
func (b Store) CopyTo(ctx context.Context, to Store, side epoch.Side) error {
	snapshot, err := b.Snapshot(side)
	if snapshot == nil {
		return err
	}
	var all errgroup.Group
	all.SetLimit(maxConcurrentCopies)
	for id, p := range snapshot.IDs {
		all.Go(func() error {
			a, err := b.Adoption(snapshot, id)
			if a == nil {
				return err
			}
			if p.AfterAdoption(*a).Partial {
				first, err := b.FirstSequences(snapshot, id)
				if err == nil {
					err = to.PutFirstSequences(ctx, snapshot, id, first)
				}
				if err != nil {
					return err
				}
			}
			return to.PutAdoption(ctx, snapshot, id, *a)
		})
	}
	if err := all.Wait(); err != nil {
		return err
	}
	_, err = to.PutSnapshot(ctx, side, snapshot)
	return err
}
