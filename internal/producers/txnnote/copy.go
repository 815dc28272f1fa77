package txnnote

import (
	"context"

	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/epoch"
)

// copiesAtOnce lets the writes of many ids share their round trips.
const copiesAtOnce = 32

// CopyTo gives another book the stay on a side, with all that was noted during it. The stay comes last, so it is whole once
// it is there.
func (b Book) CopyTo(ctx context.Context, to Book, side epoch.Side) error {
	stay, err := b.Stay(side)
	if stay == nil {
		return err
	}
	var all errgroup.Group
	all.SetLimit(copiesAtOnce)
	for id, p := range stay.IDs {
		all.Go(func() error {
			a, err := b.Adoption(stay, id)
			if a == nil {
				return err
			}
			if p.After(*a).Partial {
				first, err := b.AllFirst(stay, id)
				if err == nil {
					err = to.PutFirst(ctx, stay, id, first)
				}
				if err != nil {
					return err
				}
			}
			return to.PutAdoption(ctx, stay, id, *a)
		})
	}
	if err := all.Wait(); err != nil {
		return err
	}
	_, err = to.PutStay(ctx, side, stay)
	return err
}
