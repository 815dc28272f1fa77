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

// With two sites, a planned switch creates the groups' seats before it does anything that clients could notice. The state ARMED is already
// in the destination's ledger then. But the fronts obey the source's ledger, which gets that state only when the seats exist. Meanwhile,
// the switch can be cancelled or given up as usual.

const (
	// seatLimit is the time limit for creating the seats. seatRounds limits the number of rounds, each of which adds the groups that have
	// started meanwhile.
	seatLimit  = 3 * time.Minute
	seatRounds = 3
	// heartbeatLimit is how long the switch waits for a group from which no front has received a request, for example after the fronts have
	// restarted. With default settings, clients send a heartbeat every 3 to 5 s.
	heartbeatLimit = 10 * time.Second
)

// storeEvictionNote stores or removes the ledger note from which the fronts learn that the switch evicts the groups' members. It must be
// called before the attempt's first state is stored.
func (a *attempt) storeEvictionNote(ctx context.Context) error {
	mirror := a.m.Mirror
	switch {
	case a.req.Lost && a.noMoveNote == nil:
		return a.s.Writer.PutNotes(ctx, seatnote.FailoverNote.New(mirror, seatnote.Failover{At: time.Now().UTC()}))
	case !a.req.Lost && seatnote.FailoverNote.Find(a.s.View, mirror) != nil:
		return a.s.Writer.PutNotes(ctx, seatnote.FailoverNote.Tombstone(mirror))
	}
	return nil
}

// keepSeats keeps the seats alive until the switch has moved the clients or been given up. If the clients have moved, keepSeats then waits
// for the consumers to take their seats over.
func (a *attempt) keepSeats(ctx, undecided context.Context) {
	defer a.seats.Close()
	a.seats.KeepAlive(undecided)
	if st := a.s.State(a.m.Mirror); st.Attempt == a.seats.Attempt.Number && outcome(st) == switchover.Switched {
		a.seats.AwaitClients(ctx)
	}
}

// createSeats creates the seats on the destination for the groups that move.
func (a *attempt) createSeats(ctx context.Context) error {
	a.s.clearSeats(ctx)
	if a.seats.From.NoSeatsReason != "" {
		return nil
	}
	for began, rounds, done := time.Now(), 1, false; ; {
		// Each round of this loop stores the state ARMED again, and the fronts respond with their lists of group members. The lists of the
		// last round must be collected too, because in the state FENCED the fronts report only the changes since then.
		if err := a.collectFrontMembers(ctx); err != nil || done {
			return err
		}
		moves := a.s.Forward().Moves(a.m.Mirror)
		groups, err := a.seats.DescribeGroups(ctx)
		if err != nil && !a.req.Force {
			return fmt.Errorf("%s: %w", membersUnknown, err)
		}
		if known := err == nil; !known || !groups.AnySeatable(moves) { // describeGroups tries again in the state FENCED
			return nil
		}
		var fresh, unseen bool
		if err := a.stayArmed(ctx, func(ctx context.Context) (err error) {
			fresh, unseen, err = a.seats.Prepare(ctx, groups, moves, began.Add(seatLimit))
			return err
		}); err != nil {
			return fmt.Errorf("the groups can't be built on the destination: %w", err)
		}
		switch {
		case fresh && rounds < seatRounds:
			rounds++
		case unseen && time.Since(began) < heartbeatLimit:
			backoff.Sleep(ctx, switchover.RetryPause)
		default: // clients are not waiting yet, so refusing the switch now doesn't affect them
			if _, err := a.checkEvictions(ctx, groups, moves); err != nil {
				return err
			}
			done = true
		}
		if err := a.renewArmed(ctx); err != nil {
			return err
		}
	}
}

const membersUnknown = "it is not known which groups have members, so their consumers may skip records"

// renewArmed stores the state ARMED again, with a new sequence number. That restarts the state's time limit. It also makes the fronts
// report the group members that they have seen, as they do for each new state. The seats are created from these reports.
func (a *attempt) renewArmed(ctx context.Context) error {
	next := a.st
	next.Seq++
	return a.store(ctx, next)
}

// stayArmed keeps the switch from timing out in the state ARMED while f runs. It periodically calls renewArmed, which restarts the state's
// time limit. Simply setting a longer limit would be worse: if this instance died, the other instances would wait that much longer before
// giving the switch up.
func (a *attempt) stayArmed(ctx context.Context, f func(context.Context) error) error {
	running, done := context.WithCancel(ctx)
	var renewing errgroup.Group
	renewing.Go(func() (err error) {
		defer done()
		for err == nil && backoff.Sleep(running, switchover.ArmTimeout/3) {
			err = a.renewArmed(ctx)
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

// collectFrontMembers gathers the group members for which the switch must create seats. For each new state of the switch, every front
// stores in the ledger the members whose requests it has forwarded. collectFrontMembers waits for these lists from all fronts.
func (a *attempt) collectFrontMembers(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, switchover.ArmTimeout)
	defer cancel()
	there := a.s.frontsLeader()
	for _, id := range slices.Sorted(maps.Keys(there.Fronts(a.m.Mirror))) {
		if !there.View.UntilSwitch(ctx, func() bool {
			h := there.View.MemberReport(a.m.Mirror, id)
			// Seq numbers the switch's states. A response to an earlier state may lack members that have joined since.
			responded := h.Attempt == a.st.Attempt && h.Seq >= a.st.Seq
			return responded || !there.Fronts(a.m.Mirror)[id].Front // A front that has left the ledger will never respond.
		}) {
			return noResponseError([]string{id})
		}
		if err := a.seats.AddMembers(there.View.MemberReport(a.m.Mirror, id)); err != nil {
			return fmt.Errorf("instance %s: %w", id, err)
		}
	}
	return nil
}

// describeGroups reads the current members of the groups, in the state FENCED. It returns nil if the switch creates no seats, or if the
// groups can't be read.
func (a *attempt) describeGroups(ctx context.Context) (*seating.GroupSnapshot, error) {
	if a.seats == nil {
		return nil, nil
	}
	if a.seats.From.NoSeatsReason == "" {
		if err := a.collectFrontMembers(ctx); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithDeadline(ctx, a.seatsDeadline())
	defer cancel()
	groups, err := a.seats.DescribeGroups(ctx)
	if err != nil {
		return nil, a.membersResult.failUnlessForced(a.req.Force, problem.Say("%s: %v", membersUnknown, err))
	}
	return groups, nil
}

// seatsDeadline returns the deadline for work on the seats. Of the time that clients may still be kept waiting (--max-pause), it reserves a
// fifth for moving them.
func (a *attempt) seatsDeadline() time.Time { return a.deadline.Add(-time.Until(a.deadline) / 5) }

// finishSeats brings the seats up to date, after the groups' offsets have been copied for the last time. groups is the result of
// describeGroups.
func (a *attempt) finishSeats(ctx context.Context, groups *seating.GroupSnapshot, got failoverResult) (err error) {
	moves := a.s.Forward().Moves(a.m.Mirror)
	if groups == nil { // use an empty result, so that no group keeps seats that may be out of date
		groups = &seating.GroupSnapshot{}
	}
	if a.seats.From.NoSeatsReason == "" {
		unsure := a.req.Force && len(got.Warnings)+len(a.siblingsResult.Warnings)+len(a.copyRequest.Skipped) > 0
		if err := a.seats.Finish(ctx, groups, moves, a.seatsDeadline(), unsure); err != nil {
			return fmt.Errorf("the groups can't be built on the destination: %w", err)
		}
	}
	warnings, err := a.checkEvictions(ctx, groups, moves)
	a.membersResult.Warnings = append(a.membersResult.Warnings, warnings...)
	return err
}

// checkEvictions returns warnings about the groups that have no seats. The consumers of such a group lose their positions, and risk
// skipping records in partitions without a committed offset. If a group has that risk, checkEvictions fails, unless the switch is forced.
func (a *attempt) checkEvictions(ctx context.Context, groups *seating.GroupSnapshot, moves func(string) bool) (warnings []string, _ error) {
	evicted, unseen, err := a.seats.Evictions(ctx, groups, moves)
	if err != nil && !a.req.Force {
		return nil, fmt.Errorf("it is not known whether consumers would skip records: %w", err)
	}
	for _, p := range seats.EvictionProblems(evicted) {
		warnings = append(warnings, p.Cause)
		if p.Blocks && !a.req.Force {
			return nil, fmt.Errorf("%s: %s", p.Cause, p.Remedy)
		}
	}
	if len(unseen) > 0 {
		warnings = append(warnings, "no front has heard a member of "+seats.FormatGroups(unseen)+
			": members that use the brokers' own address stay on the source, and any others "+seats.Skips.String())
	}
	return warnings, nil
}
