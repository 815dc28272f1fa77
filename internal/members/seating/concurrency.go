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

// maxConcurrentSeats limits how many seats are worked on at the same time, because each seat occupies a connection while it waits for the
// coordinator's response. If a single group has more seats than this, no other group is worked on until that group is done.
const maxConcurrentSeats = 256

// groupRunner is a pool of goroutines that work on the seats of many consumer groups concurrently. It limits the total number of seats in
// progress.
type groupRunner struct {
	all  errgroup.Group
	room *semaphore.Weighted
	to   *coordinatorClient
}

func (m *Mover) newGroupRunner() *groupRunner {
	return &groupRunner{room: semaphore.NewWeighted(maxConcurrentSeats), to: m.to}
}

// start waits until the seats of plan p fit within maxConcurrentSeats, and then runs f in a goroutine. p may be nil.
func (c *groupRunner) start(ctx context.Context, group string, p *seats.Plan, f func() error) {
	weight := int64(1)
	if p != nil {
		weight = int64(len(p.Members))
	}
	// A semaphore can't shrink, so the seats weigh more when they must leave connections to the clients.
	weight = min(weight*maxConcurrentSeats/int64(c.to.allowed()), maxConcurrentSeats)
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

func (c *groupRunner) wait(ctx context.Context) error { return cmp.Or(c.all.Wait(), ctx.Err()) }
