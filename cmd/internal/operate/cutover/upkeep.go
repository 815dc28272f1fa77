package cutover

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/cutover/regroup"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

const (
	// driverGrace lets the driver give its attempt up first, because it knows the reason.
	driverGrace = time.Second
	// restartPause is the time after which a start that an owner has refused is given again.
	restartPause = 10 * time.Second
)

// upkeep does what each state still needs. Every instance runs it, so nothing depends on the driver's survival (W12).
// inherited is the state that this process found at its start.
func (s *Service) upkeep(ctx context.Context, mirror string, inherited int64) {
	side := s.o.View.Switch(mirror).Side
	s.eachState(ctx, mirror, func(ctx context.Context, st ledger.Switch) {
		left, came := side == epoch.SideDestination && st.Side == epoch.SideSource, side == epoch.SideSource && st.Side == epoch.SideDestination
		side = st.Side
		switch {
		case st.Err != nil || st.Seq == 0:
		case st.Settled():
			var wg sync.WaitGroup
			defer wg.Wait()
			if st.Peer && s.pair == nil {
				wg.Go(func() { s.tellDecision(ctx, mirror, st) })
			}
			if left && st.Instance == s.o.ID {
				wg.Go(func() { s.afterLeaving(ctx, mirror) })
			}
			if came && st.Instance == s.o.ID && !st.Lost {
				wg.Go(func() { s.dismissAlong(ctx, mirror) })
			}
			if st.Side == epoch.SideSource && s != s.forward() {
				wg.Go(func() { s.keepInputs(ctx, mirror) })
			}
			if st.Side == epoch.SideSource {
				s.keepMirroring(ctx, mirror, st)
			}
		case st.Leader == "":
			s.giveUpWhenOverdue(ctx, mirror, st, st.Instance == s.o.ID && st.Seq == inherited)
		}
	})
}

// giveUpWhenOverdue counts the time from when this instance saw the state, so clocks need not agree.
func (s *Service) giveUpWhenOverdue(ctx context.Context, mirror string, st ledger.Switch, orphaned bool) {
	wait := time.Duration(st.LimitMillis)*time.Millisecond + driverGrace
	why := fmt.Sprintf("instance %s, which drove it, did not get past %s in time", st.Instance, st.State())
	if orphaned {
		wait, why = 0, fmt.Sprintf("instance %s, which drove it, was restarted", st.Instance)
	}
	for ; backoff.Sleep(ctx, wait); wait = retryPause {
		if err := s.giveUp(ctx, mirror, st, why); err != nil && ctx.Err() == nil && !errors.Is(err, ledger.ErrOvertaken) {
			s.o.Logger.Error("an overdue switch can't be given up, so the fronts stay shut", "mirror", mirror, "err", err)
		}
	}
}

// keepMirroring starts the partitions that a switch has stopped. It keeps looking, because the stop of an attempt that
// was given up may land late.
func (s *Service) keepMirroring(ctx context.Context, mirror string, st ledger.Switch) {
	for pauses := backoff.New(electionPause, askLimit); ctx.Err() == nil; {
		var starts []ledger.Command
		now := time.Now()
		for _, p := range s.partitions(mirror) {
			if st.Restarts(p.Mark()) && desired(p) == epoch.StateStopped && (p.Command.Desired == epoch.StateStopped || now.Sub(p.Command.At) > restartPause) {
				starts = append(starts, startCommand(p, st.Seq, now))
			}
		}
		if err := s.o.Writer.PutCommands(ctx, starts...); err != nil && ctx.Err() == nil {
			s.o.Logger.Warn("the mirror is not started again yet", "mirror", mirror, "err", err)
		}
		pauses.Sleep(ctx)
	}
}

// tellDecision tries until the peer has stored the decision. Until then its cluster takes no writes.
func (s *Service) tellDecision(ctx context.Context, mirror string, st ledger.Switch) {
	for first := true; ; first = false {
		m, err := s.mirror(mirror)
		if err == nil && m.Peer != nil {
			try, cancel := context.WithTimeout(ctx, askLimit)
			_, err = m.Peer.ask(try, m, order{State: &st.Switch, By: st.By, Why: st.Why})
			cancel()
			if err == nil {
				return
			}
		}
		if !backoff.Sleep(ctx, retryPause) {
			return
		}
		if first && err != nil {
			s.o.Logger.Warn("the Lockstep in front of the source has not heard the switch's decision yet", "mirror", mirror, "err", err)
		}
	}
}

// afterLeaving makes the destination ready for the clients' return. Both steps only save time: group members expire
// with their sessions (W16), and the next refresh finds the topics that are new to the mirror.
func (s *Service) afterLeaving(ctx context.Context, mirror string) {
	m, err := s.mirror(mirror)
	if err != nil {
		return
	}
	if m = s.apart(m); m.Group != nil {
		_, err := regroup.Dismiss(ctx, m.Destination, m.Group, m.Topic)
		if c := (company{Along: *s.along(mirror)}); err == nil && len(c.Groups) > 0 {
			_, err = regroup.Dismiss(ctx, m.Destination, c.has, func(string) bool { return true })
		}
		if err != nil && ctx.Err() == nil {
			s.o.Logger.Warn("the clients that have left stay members of their groups here until their sessions end", "mirror", mirror, "err", err)
		}
	}
	// A mirror that is still empty has not reached its source, which has just taken the clients with their topics.
	for pauses := backoff.New(retryPause, time.Minute); ; {
		s.o.Control.LookAtSource(ctx, mirror)
		if len(s.partitions(mirror)) > 0 || !pauses.Sleep(ctx) {
			return
		}
	}
}
