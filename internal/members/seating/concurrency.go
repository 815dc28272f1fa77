package seating

import (
	"cmp"
	"context"
	"fmt"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// seatsAtOnce bounds the connections on which seats wait for their coordinators. A larger group goes alone.
const seatsAtOnce = 256

// crew works on many groups at once.
type crew struct {
	all  errgroup.Group
	room *semaphore.Weighted
}

func newCrew() *crew { return &crew{room: semaphore.NewWeighted(seatsAtOnce)} }

// start waits until there is room for the seats of a plan, which may be nil.
func (c *crew) start(ctx context.Context, group string, p *seats.Plan, f func() error) {
	weight := int64(1)
	if p != nil {
		weight = min(int64(len(p.Members)), seatsAtOnce)
	}
	if c.room.Acquire(ctx, weight) != nil {
		return
	}
	c.all.Go(func() error {
		defer c.room.Release(weight)
		if err := f(); err != nil {
			return fmt.Errorf("group %s: %w", switchover.Quote(group), err)
		}
		return nil
	})
}

func (c *crew) wait(ctx context.Context) error { return cmp.Or(c.all.Wait(), ctx.Err()) }
