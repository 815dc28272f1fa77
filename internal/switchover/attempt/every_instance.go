package attempt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/groups/groupmove"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

const (
	// driverGrace lets the driver give its attempt up first, because it knows the reason.
	driverGrace = time.Second
	// restartPause is the time after which a start that an owner has refused is given again.
	restartPause = 10 * time.Second
)

// upkeep does what each state still needs. Every instance runs it, so nothing depends on the driver's survival (W12).
// inherited is the state that this process found at its start.
func (s *leader) upkeep(ctx context.Context, mirror string, inherited int64) {
	side := s.State(mirror).Side
	s.EachState(ctx, mirror, func(ctx context.Context, st ledger.Switch) {
		left := side == epoch.SideDestination && st.Side == epoch.SideSource
		came := side == epoch.SideSource && st.Side == epoch.SideDestination
		side = st.Side
		switch {
		case st.Err != nil || st.Seq == 0:
			// The state can't be read, or the ledger has none.
		case st.Settled():
			var wg sync.WaitGroup
			defer wg.Wait()
			if st.Peer {
				wg.Go(func() { s.otherSide(nil).tellDecision(ctx, mirror, st) })
			}
			if left && st.Instance == s.ID {
				wg.Go(func() { s.afterLeaving(ctx, mirror) })
			}
			if came {
				wg.Go(func() { _, _ = s.View.Sync(ctx, time.Now()) }) // only so that [ledger.View.CopyComplete] holds sooner
			}
			if came && st.Instance == s.ID && !st.Lost {
				wg.Go(func() { _ = s.DismissAlong(ctx, mirror, epoch.SideSource) }) // it only saves a warning
			}
			if st.Side == epoch.SideSource && s.Cluster == sites.First {
				wg.Go(func() { s.KeepInputs(ctx, mirror) })
			}
			if st.Side == epoch.SideSource {
				s.keepMirroring(ctx, mirror, st)
			}
		case st.Leader == "":
			// This ledger leads an attempt. If its driver has died, the clients would wait for ever.
			s.giveUpWhenOverdue(ctx, mirror, st, st.Instance == s.ID && st.Seq == inherited)
		}
	})
}

// giveUpWhenOverdue counts the time from when this instance saw the state, so clocks need not agree.
func (s *leader) giveUpWhenOverdue(ctx context.Context, mirror string, st ledger.Switch, orphaned bool) {
	wait := time.Duration(st.LimitMillis)*time.Millisecond + driverGrace
	why := fmt.Sprintf("instance %s, which drove it, did not get past %s in time", st.Instance, st.State())
	if orphaned {
		wait = 0
		why = fmt.Sprintf("instance %s, which drove it, was restarted", st.Instance)
	}
	for ; backoff.Sleep(ctx, wait); wait = switchover.RetryPause {
		if err := s.giveUp(ctx, mirror, st, why); err != nil && ctx.Err() == nil && !errors.Is(err, ledger.ErrOvertaken) {
			s.Logger.Error("an overdue switch can't be given up, so the fronts stay shut", "mirror", mirror, "err", err)
		}
	}
}

// keepMirroring gives a start, which is the command to mirror again, to the partitions that a switch has failed over (stopped) although
// the clients are on the source now. It keeps looking, because the stop of a switch that was given up may land late.
func (s *leader) keepMirroring(ctx context.Context, mirror string, st ledger.Switch) {
	pace := startPace{began: time.Now()}
	for pauses := backoff.New(switchover.QuickPause, switchover.AskLimit); ctx.Err() == nil; {
		var starts, paced []ledger.Command
		now := time.Now()
		copier := s.Copier()
		waiting := 0
		aligning := 0
		all := s.Partitions(mirror)
		for _, p := range all {
			switch {
			case !st.ClientLocation().RoleOf(p).Restarts() || p.Desired() != epoch.StateStopped:
				// It needs no start. But those that are starting are counted, because too many in LOG_ALIGNMENT at once would take the
				// brokers away from the clients.
				switch {
				case p.Record.State == epoch.StateLogAlignment:
					aligning++
				case p.Record.State == epoch.StateStopped && p.Desired() != epoch.StateStopped:
					aligning++ // The instance that mirrors it has yet to obey the start.
				}
			case p.Command.Desired != epoch.StateStopped && now.Sub(p.Command.At) <= restartPause:
				// Its owner has just refused a start, which is given again later.
			case p.Prepared() || st.AbortReason != "":
				// The attempt was given up, so the start is not paced.
				starts = append(starts, startCommand(p, st.Seq, now))
			case copier.AwaitsSource(mirror, p.Topic, p.Partition):
				waiting++ // The other cluster has yet to stop the partition.
			default:
				paced = append(paced, startCommand(p, st.Seq, now))
			}
		}

		n := pace.admit(now, len(paced), aligning, waiting > 0)
		if err := s.Writer.PutCommands(ctx, append(starts, paced[:n]...)...); err != nil && ctx.Err() == nil {
			s.Logger.Warn("the mirror is not started again yet", "mirror", mirror, "err", err)
		}

		waiting += len(paced) - n
		if waiting == 0 {
			pauses.Sleep(ctx)
			continue
		}
		backoff.Sleep(ctx, 2*switchover.QuickPause+time.Duration(len(all))*30*time.Microsecond) // a look at all is not free
	}
}

// dismiss removes the members that have left the destination. They would otherwise stay until their sessions end (W16).
func (s *leader) dismiss(ctx context.Context, mirror string) {
	m, err := s.Mirror(mirror)
	if err != nil || m.Group == nil {
		return
	}
	// A group that no front has seen yet may be a sibling's, and its members are then at work here.
	if !slices.ContainsFunc(s.Siblings(mirror), func(name string) bool { return s.Where(name).Side == s.Cluster.Side() }) {
		_, err = groupmove.RemoveReaders(ctx, m.Destination, s.Apart(m).Group, m.Topic)
	}
	err = cmp.Or(err, s.DismissAlong(ctx, mirror, epoch.SideDestination))
	if err != nil && ctx.Err() == nil {
		s.Logger.Warn("the clients that have left stay members of their groups here until their sessions end", "mirror", mirror, "err", err)
	}
}

// afterLeaving makes the destination ready for the clients' return. It only saves time, because the next refresh finds the new topics too.
func (s *leader) afterLeaving(ctx context.Context, mirror string) {
	s.dismiss(ctx, mirror)
	// A mirror that is still empty has not reached its source, which has just taken the clients with their topics.
	for pauses := backoff.New(switchover.RetryPause, time.Minute); ; {
		s.Control.LookAtSource(ctx, mirror)
		if len(s.Partitions(mirror)) > 0 || s.Mirrors()[mirror] == nil || !pauses.Sleep(ctx) {
			return
		}
	}
}

// giveUp ends the attempt that st belongs to, unless the state has changed since.
func (s *leader) giveUp(ctx context.Context, mirror string, st ledger.Switch, why string) error {
	st.Switch = st.GiveUp()
	st.AbortReason = why
	st.LimitMillis = 0
	return s.Store(ctx, mirror, st)
}

// startCommand has the lowest number that the owner accepts. If an instance pauses before it has stored the command,
// any later stop outranks it, so it can't cut what clients wrote after that stop (W12).
func startCommand(p *ledger.Partition, mark int64, now time.Time) ledger.Command {
	seq := p.Record.CommandSeq
	if p.Command != nil {
		seq = max(seq, p.Command.Seq)
	}
	return ledger.Command{
		Mirror: p.Record.Mirror, Topic: p.Topic, Partition: p.Partition,
		Desired: epoch.StateMirroring, Seq: seq + 1, By: ledger.SwitchOrigin(mark), At: now.UTC(),
	}
}

func stopCommand(p *ledger.Partition, mark int64, now time.Time) ledger.Command {
	c := startCommand(p, mark, now)
	c.Desired = epoch.StateStopped
	c.Seq = max(c.Seq+1, now.UnixMilli())
	return c
}

// startPace keeps the way back of a large installation from taking the brokers away from the clients that have just come.
type startPace struct {
	began time.Time
	given int // of firstStarts and leastStarts
}

const (
	// firstStarts are given at once. The source stops its busy partitions first, so those are among them.
	firstStarts = 1000
	// The others wait for the source's last stop, and then startsAtOnce align at a time.
	startsAtOnce = 400
	// leastStarts are given each second all the same, because partitions on either side may be stuck.
	leastStarts = 20
)

// admit returns how many of the starts that are wanted may be given now.
func (p *startPace) admit(now time.Time, wanted, aligning int, sourceStops bool) int {
	owed := max(firstStarts+leastStarts*int(now.Sub(p.began)/time.Second)-p.given, 0)
	room := owed
	if !sourceStops && aligning <= startsAtOnce/2 {
		room = max(room, startsAtOnce-aligning)
	}
	n := min(room, wanted)
	p.given += min(n, owed)
	return n
}
