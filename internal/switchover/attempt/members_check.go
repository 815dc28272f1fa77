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

// This file has what an instance does about the groups' members between two attempts.

const (
	consumersGate = "consumers"
	// skippingNoted bounds the groups in one note.
	skippingNoted = 1000
	sweepEvery    = time.Minute
)

func (s *leader) seatCluster() seating.Cluster {
	return seating.Cluster{Client: s.Client, Book: seatnote.Book{View: s.View}, Writer: s.Writer}
}

// seatSource is only for two sites.
func (s *leader) seatSource(m *switchover.Mirror) seating.Source {
	from := seating.Source{Client: m.Source, Book: seatnote.Book{View: s.obeyed().View}, Topic: m.Whole}
	from.Group = func(name string) bool { return m.Group != nil && m.Group(name) }
	if !ledger.AllSupportSeats(slices.Concat(s.View.Instances(), s.obeyed().View.Instances()), time.Now()) {
		from.Unable = "an instance runs an earlier release"
	}
	return from
}

// consumers says what a planned switch would do to the running groups, and keeps that in the plan.
func (s *leader) consumers(ctx context.Context, p *plan) switchover.Gate {
	ctx, cancel := transit.WithTimeout(ctx, switchover.AskLimit)
	defer cancel()
	f, err := s.seatSource(p.m).Forecast(ctx, s.seatCluster(), s.Forward().Moves(p.m.Mirror))
	if err != nil {
		return switchover.NotKnown(consumersGate, "whether the running groups can take their members along",
			err, "check again; the switch itself does so too")
	}
	p.forecast = &f
	found := seats.Tell(f.Evictions)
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

// noteSkipping keeps what a check has found for the status, and for the day on which the source is lost.
func (s *leader) noteSkipping(ctx context.Context, p *plan) {
	if p.forecast == nil {
		return
	}
	groups := p.forecast.Skipping[:min(len(p.forecast.Skipping), skippingNoted)]
	if noted, err := seatnote.SkippingNote.Value(s.View, p.m.Mirror); err == nil && slices.Equal(noted, groups) {
		return
	}
	n := seatnote.SkippingNote.New(p.m.Mirror, groups)
	if len(groups) == 0 {
		n = n.Tombstone()
	}
	ctx, cancel := context.WithTimeout(ctx, switchover.AskLimit)
	defer cancel()
	_ = s.Writer.PutNotes(ctx, n) // the next check tries again
}

// skippingAfterLoss returns the warning of a failover, if it needs one.
func (s *leader) skippingAfterLoss(mirror string) []string {
	groups, err := seatnote.SkippingNote.Value(s.View, mirror)
	switch {
	case err != nil:
		return []string{"it is not known which groups may skip records: " + err.Error()}
	case len(groups) == 0:
		return nil
	}
	return []string{"the members of " + seats.Some(groups) + " " + seats.Skips.String()}
}

// clearSeats removes what earlier attempts have left. Nothing waits long for that, because seats expire with their sessions.
func (s *leader) clearSeats(ctx context.Context) {
	brief, cancel := context.WithTimeout(ctx, switchover.AskLimit)
	defer cancel()
	if err := s.seatCluster().Clear(brief); err != nil && ctx.Err() == nil {
		s.Logger.Warn("the members that an earlier switch has put into groups are not removed yet", "err", err)
	}
}

// keepSeatsTidy runs on every instance, also after the mirror has left its file.
func (s *leader) keepSeatsTidy(ctx context.Context) {
	for swept := time.Now(); backoff.Sleep(ctx, switchover.RetryPause); {
		if !s.View.Fresh() {
			continue
		}
		s.clearSeats(ctx)
		if time.Since(swept) >= sweepEvery {
			try, cancel := context.WithTimeout(ctx, switchover.ArmLimit)
			_ = s.seatCluster().Sweep(try) // a note that stays does no harm
			_ = s.seatCluster().SweepTimeouts(try)
			cancel()
			swept = time.Now()
		}
	}
}

// keepTimeouts stores the long timeouts with which members join through this instance. It also looks again without news, because
// another instance may have overwritten or removed a note meanwhile.
func (s *leader) keepTimeouts(ctx context.Context) {
	var version int64
	var looked time.Time
	for backoff.Sleep(ctx, switchover.RetryPause) {
		front := s.Front(s.Whole)
		if front == nil || !s.View.Fresh() {
			continue
		}
		roll := front.Members(s.Cluster.Side())
		news := roll.Version()
		if news == version && time.Since(looked) < sweepEvery {
			continue
		}
		try, cancel := context.WithTimeout(ctx, switchover.AskLimit)
		err := s.seatCluster().StoreTimeouts(try, roll.Timeouts(time.Now()))
		cancel()
		if err == nil { // otherwise the next round tries again
			version = news
			looked = time.Now()
		}
	}
}
