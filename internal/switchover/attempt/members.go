package attempt

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/members/seating"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// At two sites, a planned attempt makes the groups' seats before it copies ARMED into the ledger that the fronts obey. So no client
// waits for them, while the attempt can be cancelled or given up like any other.

const (
	// seatLimit bounds that step, and seatRounds how often it takes up groups that have started meanwhile.
	seatLimit  = 3 * time.Minute
	seatRounds = 3
	// hearLimit is how long it waits for a group of which no front has heard, as after their restart. Stock clients send a
	// heartbeat every 3 to 5 s.
	hearLimit = 10 * time.Second
)

// noteFailover tells the fronts whether the attempt evicts the groups' members. It comes before the first state is stored.
func (a *attempt) noteFailover(ctx context.Context) error {
	mirror := a.m.Mirror
	switch {
	case a.req.Lost && a.staying == nil:
		return a.s.Writer.PutNotes(ctx, seatnote.FailoverNote.New(mirror, seatnote.Failover{At: time.Now().UTC()}))
	case !a.req.Lost && seatnote.FailoverNote.Find(a.s.View, mirror) != nil:
		return a.s.Writer.PutNotes(ctx, seatnote.FailoverNote.Tombstone(mirror))
	}
	return nil
}

// keepSeats keeps them alive for as long as the attempt is undecided. Then it lets them wait for their clients, if those have moved.
func (a *attempt) keepSeats(ctx, undecided context.Context) {
	defer a.seats.Close()
	a.seats.Keep(undecided)
	if st := a.s.State(a.m.Mirror); st.Attempt == a.seats.Attempt.Number && outcome(st) == switchover.Switched {
		a.seats.AwaitClients(ctx)
	}
}

// seat makes the seats.
func (a *attempt) seat(ctx context.Context) error {
	a.s.clearSeats(ctx)
	if a.seats.From.Unable != "" {
		return nil
	}
	for began, rounds, done := time.Now(), 1, false; ; {
		// The answers to the fence have only what is newer than those to the last ARMED.
		if err := a.hearFronts(ctx); err != nil || done {
			return err
		}
		moves := a.s.Forward().Moves(a.m.Mirror)
		look, err := a.seats.Look(ctx)
		if err != nil && !a.req.Force {
			return fmt.Errorf("%s: %w", membersUnknown, err)
		}
		if known := err == nil; !known || !look.Any(moves) { // the look behind the fence tries again
			return nil
		}
		var fresh, unheard bool
		if err := a.stayArmed(ctx, func(ctx context.Context) (err error) {
			fresh, unheard, err = a.seats.Prepare(ctx, look, moves, began.Add(seatLimit))
			return err
		}); err != nil {
			return fmt.Errorf("the groups can't be built on the destination: %w", err)
		}
		switch {
		case fresh && rounds < seatRounds:
			rounds++
		case unheard && time.Since(began) < hearLimit:
			backoff.Sleep(ctx, switchover.RetryPause)
		default: // a refusal costs the clients nothing yet
			if _, err := a.evictions(ctx, look, moves); err != nil {
				return err
			}
			done = true
		}
		if err := a.renew(ctx); err != nil {
			return err
		}
	}
}

const membersUnknown = "it is not known which groups have members, so their consumers may skip records"

// renew stores ARMED again. That gives the attempt more time, and the fronts answer it with the members that they have heard.
func (a *attempt) renew(ctx context.Context) error {
	next := a.st
	next.Seq++
	return a.store(ctx, next)
}

// stayArmed renews the state while f runs. A longer limit would also keep the attempt of a dead instance for longer.
func (a *attempt) stayArmed(ctx context.Context, f func(context.Context) error) error {
	running, done := context.WithCancel(ctx)
	var renewing errgroup.Group
	renewing.Go(func() (err error) {
		defer done()
		for err == nil && backoff.Sleep(running, switchover.ArmLimit/3) {
			err = a.renew(ctx)
		}
		return err
	})
	err := f(running)
	done()
	if failed := renewing.Wait(); failed != nil {
		return failed
	}
	return err
}

// hearFronts waits until each front has responded to the present state of this attempt, which is one try of a switch. A front responds in
// the ledger, with the group members whose requests it has passed on. Seats are made from those lists.
func (a *attempt) hearFronts(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, switchover.ArmLimit)
	defer cancel()
	there := a.s.obeyed()
	for _, id := range slices.Sorted(maps.Keys(there.Fronts(a.m.Mirror))) {
		if !there.View.UntilSwitch(ctx, func() bool {
			h := there.View.MemberReport(a.m.Mirror, id)
			// Seq numbers the states. A response to an earlier one may lack members that have joined since.
			responded := h.Attempt == a.st.Attempt && h.Seq >= a.st.Seq
			return responded || !there.Fronts(a.m.Mirror)[id].Front // A front that has left the ledger will never respond.
		}) {
			return unanswered([]string{id})
		}
		if err := a.seats.Hear(there.View.MemberReport(a.m.Mirror, id)); err != nil {
			return fmt.Errorf("instance %s: %w", id, err)
		}
	}
	return nil
}

// lookAtMembers runs behind the fence. It returns nil if there is nothing to go by.
func (a *attempt) lookAtMembers(ctx context.Context) (*seating.Look, error) {
	if a.seats == nil {
		return nil, nil
	}
	if a.seats.From.Unable == "" {
		if err := a.hearFronts(ctx); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithDeadline(ctx, a.seatsDue())
	defer cancel()
	look, err := a.seats.Look(ctx)
	if err != nil {
		return nil, a.members.unlessForced(a.req.Force, problem.Say("%s: %v", membersUnknown, err))
	}
	return look, nil
}

// seatsDue leaves a part of the remaining pause for the decision.
func (a *attempt) seatsDue() time.Time { return a.deadline.Add(-time.Until(a.deadline) / 5) }

// finishSeats follows the last sync of the groups. look is that of lookAtMembers.
func (a *attempt) finishSeats(ctx context.Context, look *seating.Look, got arrived) (err error) {
	moves := a.s.Forward().Moves(a.m.Mirror)
	if look == nil { // no group keeps seats that may be out of date
		look = &seating.Look{}
	}
	if a.seats.From.Unable == "" {
		unsure := a.req.Force && len(got.Warnings)+len(a.along.Warnings)+len(a.orders.Without) > 0
		if err := a.seats.Finish(ctx, look, moves, a.seatsDue(), unsure); err != nil {
			return fmt.Errorf("the groups can't be built on the destination: %w", err)
		}
	}
	warnings, err := a.evictions(ctx, look, moves)
	a.members.Warnings = append(a.members.Warnings, warnings...)
	return err
}

// evictions tells of the groups that have no seats. It fails if one may skip records, unless the operator has accepted that.
func (a *attempt) evictions(ctx context.Context, look *seating.Look, moves func(string) bool) (warnings []string, _ error) {
	evicted, unheard, err := a.seats.Evictions(ctx, look, moves)
	if err != nil && !a.req.Force {
		return nil, fmt.Errorf("it is not known whether consumers would skip records: %w", err)
	}
	for _, p := range seats.Tell(evicted) {
		warnings = append(warnings, p.Cause)
		if p.Blocks && !a.req.Force {
			return nil, fmt.Errorf("%s: %s", p.Cause, p.Remedy)
		}
	}
	if len(unheard) > 0 {
		warnings = append(warnings, "no front has heard a member of "+seats.Some(unheard)+
			": members that use the brokers' own address stay on the source, and any others "+seats.Skips.String())
	}
	return warnings, nil
}
