package attempt

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seating"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// This file has an instance's work on the members of consumer groups while no switch is under way.

const (
	consumersGate = "consumers"
	// maxSkippingGroups limits the ledger's list of groups that risk skipping records in a switch. A group has that risk if it gets no
	// seats, and lacks a committed offset for some partition.
	maxSkippingGroups = 1000
	sweepEvery        = time.Minute
)

func (s *switchLeader) seatCluster() seating.Destination {
	return seating.Destination{Client: s.Client, Notes: seatnote.Reader{View: s.View}, Writer: s.Writer}
}

// seatSource describes the cluster that the groups' members leave. It may be used only in an installation with two sites.
func (s *switchLeader) seatSource(m *switchover.Mirror) seating.Source {
	from := seating.Source{Client: m.Source, Notes: seatnote.Reader{View: s.frontsLeader().View}, CopiesTopic: m.TopicOfAnyWave}
	from.CopiesGroup = func(name string) bool { return m.Group != nil && m.Group(name) }
	if !ledger.AllSupportSeats(slices.Concat(s.View.Instances(), s.frontsLeader().View.Instances()), time.Now()) {
		from.NoSeatsReason = "an instance runs an earlier release"
	}
	return from
}

// checkConsumers returns the gate that says what a planned switch would do to the running groups. It also stores that forecast in p.
func (s *switchLeader) checkConsumers(ctx context.Context, p *switchPlan) switchover.Gate {
	ctx, cancel := transit.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	f, err := s.seatSource(p.m).Forecast(ctx, s.seatCluster(), s.Forward().Moves(p.m.Mirror))
	if err != nil {
		return switchover.NotKnown(consumersGate, "whether the running groups can take their members along",
			err, "check again; the switch itself does so too")
	}
	p.forecast = &f
	found := seats.EvictionProblems(f.Evictions)
	if len(found) == 0 {
		return switchover.Gate{
			Name:  consumersGate,
			Level: switchover.OK,
			Text:  "the members of " + plural.Of(f.Moving, "running group") + " move along",
		}
	}
	found[0].Kind = consumersGate
	return switchover.GateOf(found...)
}

// storeSkippingGroups stores in the ledger which groups would risk skipping records, as found by the gates whose results are in p. The
// status uses the list. So does a later switch with --lost, which can't query the source.
func (s *switchLeader) storeSkippingGroups(ctx context.Context, p *switchPlan) {
	if p.forecast == nil {
		return
	}
	groups := p.forecast.Skipping[:min(len(p.forecast.Skipping), maxSkippingGroups)]
	if noted, err := seatnote.SkippingNote.Value(s.View, p.m.Mirror); err == nil && slices.Equal(noted, groups) {
		return
	}
	n := seatnote.SkippingNote.New(p.m.Mirror, groups)
	if len(groups) == 0 {
		n = n.Tombstone()
	}
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	_ = s.Writer.PutNotes(ctx, n) // the next check tries again
}

// skippingWarnings returns the warning about groups that may skip records after a switch with --lost. It returns nil if there are no such
// groups.
func (s *switchLeader) skippingWarnings(mirror string) []string {
	groups, err := seatnote.SkippingNote.Value(s.View, mirror)
	switch {
	case err != nil:
		return []string{"it is not known which groups may skip records: " + err.Error()}
	case len(groups) == 0:
		return nil
	}
	return []string{"the members of " + seats.FormatGroups(groups) + " " + seats.Skips.String()}
}

// clearSeats removes the seats that earlier switches have left behind. It has a short time limit, because seats also expire when their
// sessions time out.
func (s *switchLeader) clearSeats(ctx context.Context) {
	brief, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	if err := s.seatCluster().Clear(brief); err != nil && ctx.Err() == nil {
		s.Logger.Warn("the members that an earlier switch has put into groups are not removed yet", "err", err)
	}
}

// sweepSeats periodically removes leftover seats and their ledger notes. It runs on every instance, even after the mirror has been removed
// from the configuration.
func (s *switchLeader) sweepSeats(ctx context.Context) {
	for swept := time.Now(); backoff.Sleep(ctx, switchover.RetryPause); {
		if !s.View.Fresh() {
			continue
		}
		s.clearSeats(ctx)
		if time.Since(swept) >= sweepEvery {
			try, cancel := context.WithTimeout(ctx, switchover.ArmTimeout)
			_ = s.seatCluster().Sweep(try) // a leftover ledger note does no harm
			_ = s.seatCluster().SweepTimeouts(try)
			cancel()
			swept = time.Now()
		}
	}
}

// keepTimeouts stores in the ledger the session and rebalance timeouts of the groups that join through this instance, if they exceed the
// clients' defaults. A later switch gives these timeouts to the groups' seats. keepTimeouts repeats the work even if no timeout has
// changed, because another instance may have overwritten or removed the ledger note.
func (s *switchLeader) keepTimeouts(ctx context.Context) {
	var version int64
	var looked time.Time
	for backoff.Sleep(ctx, switchover.RetryPause) {
		front := s.Front(s.Whole)
		if front == nil || !s.View.Fresh() {
			continue
		}
		table := front.Members(s.Cluster.Side())
		latest := table.Version()
		if latest == version && time.Since(looked) < sweepEvery {
			continue
		}
		try, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
		err := s.seatCluster().StoreTimeouts(try, table.Timeouts(time.Now()))
		cancel()
		if err == nil { // after an error, the next round tries again
			version = latest
			looked = time.Now()
		}
	}
}
