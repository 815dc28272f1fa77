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
	// giveUpGrace is how long other instances wait before they give up an overdue switch. The instance that runs the switch should give it
	// up first, because that instance knows the reason.
	giveUpGrace = time.Second
	// failbackRetryPause is the time after which a refused failback command is given again.
	failbackRetryPause = 10 * time.Second
)

// runUpkeep does the remaining work for each state of a mirror's switch. Every instance runs it, so the work is done even if the instance
// that ran the switch dies (W12). inherited is the sequence number of the state that this process found when it started.
func (s *switchLeader) runUpkeep(ctx context.Context, mirror string, inherited int64) {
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
				wg.Go(func() { s.otherCluster(nil).resendDecision(ctx, mirror, st) })
			}
			if left && st.Instance == s.ID {
				wg.Go(func() { s.prepareForReturn(ctx, mirror) })
			}
			if came {
				// This call only makes [ledger.View.CopyComplete] true sooner, so its error is ignored.
				wg.Go(func() { _, _ = s.View.Sync(ctx, time.Now()) })
			}
			if came && st.Instance == s.ID && !st.Lost {
				// Removing the moved groups' members from the source only avoids a warning, so the error is ignored.
				wg.Go(func() { _ = s.DismissMovedMembers(ctx, mirror, epoch.SideSource) })
			}
			if st.Side == epoch.SideSource && s.Cluster == sites.First {
				wg.Go(func() { s.SyncInputOffsets(ctx, mirror) })
			}
			if st.Side == epoch.SideSource {
				s.keepMirroring(ctx, mirror, st)
			}
		case st.Leader == "":
			// A switch is under way, and this ledger leads it. If the instance that runs the switch has died, the clients would wait for
			// ever unless another instance gives the switch up.
			s.giveUpWhenOverdue(ctx, mirror, st, st.Instance == s.ID && st.Seq == inherited)
		}
	})
}

// giveUpWhenOverdue gives a switch up if it stays in the state st beyond the state's time limit. The time is measured from when this
// instance read the state, so the instances' clocks need not agree.
func (s *switchLeader) giveUpWhenOverdue(ctx context.Context, mirror string, st ledger.Switch, orphaned bool) {
	wait := time.Duration(st.LimitMillis)*time.Millisecond + giveUpGrace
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

// keepMirroring runs while the clients are on the source. It gives a failback command to each partition that a switch has left failed over.
// It keeps checking until ctx ends, because the failover command of an abandoned switch may reach the ledger late.
func (s *switchLeader) keepMirroring(ctx context.Context, mirror string, st ledger.Switch) {
	pace := failbackPacer{began: time.Now()}
	for pauses := backoff.New(switchover.QuickPause, switchover.RequestTimeout); ctx.Err() == nil; {
		var failbacks, paced []ledger.Command
		now := time.Now()
		copier := s.Copier()
		waiting := 0
		aligning := 0
		all := s.Partitions(mirror)
		for _, p := range all {
			switch {
			case !st.ClientLocation().RoleOf(p).Restarts() || p.Desired() != epoch.StateStopped:
				// The partition needs no failback command. But partitions that are already failing back are counted, because too many
				// partitions in LOG_ALIGNMENT at once would slow the brokers down for the clients.
				switch {
				case p.Record.State == epoch.StateLogAlignment:
					aligning++
				case p.Record.State == epoch.StateStopped && p.Desired() != epoch.StateStopped:
					aligning++ // The instance that mirrors the partition has yet to carry out the failback command.
				}
			case p.Command.Desired != epoch.StateStopped && now.Sub(p.Command.At) <= failbackRetryPause:
				// The instance that mirrors the partition has just refused a failback. The command is given again later.
			case p.Prepared() || st.AbortReason != "":
				// The switch was given up, so the failback is not rate-limited.
				failbacks = append(failbacks, failbackCommand(p, st.Seq, now))
			case copier.AwaitsSource(mirror, p.Topic, p.Partition):
				waiting++ // The other cluster has yet to fail the partition over.
			default:
				paced = append(paced, failbackCommand(p, st.Seq, now))
			}
		}

		n := pace.admit(now, len(paced), aligning, waiting > 0)
		if err := s.Writer.PutCommands(ctx, append(failbacks, paced[:n]...)...); err != nil && ctx.Err() == nil {
			s.Logger.Warn("the mirror is not started again yet", "mirror", mirror, "err", err)
		}

		waiting += len(paced) - n
		if waiting == 0 {
			pauses.Sleep(ctx)
			continue
		}
		// scanning all partitions is costly, so the pause grows with their number
		backoff.Sleep(ctx, 2*switchover.QuickPause+time.Duration(len(all))*30*time.Microsecond)
	}
}

// removeMovedMembers removes the members that have left the destination from their groups on the destination. The members would otherwise
// stay in the groups until their sessions time out (W16).
func (s *switchLeader) removeMovedMembers(ctx context.Context, mirror string) {
	m, err := s.Mirror(mirror)
	if err != nil || m.Group == nil {
		return
	}
	// Skip this if the clients of another mirror or wave are on this cluster. A group that no front has seen yet may belong to those
	// clients, and its members would then still be active here.
	if !slices.ContainsFunc(s.Siblings(mirror), func(name string) bool { return s.EffectiveState(name).Side == s.Cluster.Side() }) {
		_, err = groupmove.RemoveReaders(ctx, m.Destination, s.WithoutMovedGroups(m).Group, m.Topic)
	}
	err = cmp.Or(err, s.DismissMovedMembers(ctx, mirror, epoch.SideDestination))
	if err != nil && ctx.Err() == nil {
		s.Logger.Warn("the clients that have left stay members of their groups here until their sessions end", "mirror", mirror, "err", err)
	}
}

// prepareForReturn runs after the clients have left the destination, and prepares the destination for their return. It only saves time,
// because the mirror's next refresh finds the new topics too.
func (s *switchLeader) prepareForReturn(ctx context.Context, mirror string) {
	s.removeMovedMembers(ctx, mirror)
	// The clients and their topics have just moved to the mirror's source. So if the mirror still has no partitions, it has not reached the
	// source yet, and must try again.
	for pauses := backoff.New(switchover.RetryPause, time.Minute); ; {
		s.Control.DiscoverNewTopics(ctx, mirror)
		if len(s.Partitions(mirror)) > 0 || s.Mirrors()[mirror] == nil || !pauses.Sleep(ctx) {
			return
		}
	}
}

// giveUp ends the attempt that st belongs to, unless the state in the ledger has changed since st was read.
func (s *switchLeader) giveUp(ctx context.Context, mirror string, st ledger.Switch, why string) error {
	st.Switch = st.GiveUp()
	st.AbortReason = why
	st.LimitMillis = 0
	return s.Store(ctx, mirror, st)
}

// failbackCommand returns a failback command with the lowest sequence number that the mirroring instance accepts. If this instance hangs
// before it has stored the command, any later failover command has a higher number and wins. So the delayed failback can't truncate what
// clients wrote after that failover (W12).
func failbackCommand(p *ledger.Partition, switchSeq int64, now time.Time) ledger.Command {
	seq := p.Record.CommandSeq
	if p.Command != nil {
		seq = max(seq, p.Command.Seq)
	}
	return ledger.Command{
		Mirror: p.Record.Mirror, Topic: p.Topic, Partition: p.Partition,
		Desired: epoch.StateMirroring, Seq: seq + 1, By: ledger.SwitchOrigin(switchSeq), At: now.UTC(),
	}
}

func failoverCommand(p *ledger.Partition, switchSeq int64, now time.Time) ledger.Command {
	c := failbackCommand(p, switchSeq, now)
	c.Desired = epoch.StateStopped
	c.Seq = max(c.Seq+1, now.UnixMilli())
	return c
}

// failbackPacer limits how many partitions fail back at a time after a switch. In a large installation, the failback would otherwise slow
// the brokers down for the clients that have just moved.
type failbackPacer struct {
	began time.Time
	given int // given is how many failbacks have been counted against the allowance from firstFailbacks and minFailbackRate.
}

const (
	// firstFailbacks is the number of failbacks that may begin immediately. The source fails its busy partitions over first, so the first
	// failbacks include those partitions.
	firstFailbacks = 1000
	// concurrentFailbacks is how many of the remaining partitions may be in LOG_ALIGNMENT at a time. These partitions first wait until the
	// source has failed over its last partition.
	concurrentFailbacks = 400
	// minFailbackRate is the number of failbacks that may begin each second in any case, because partitions on either cluster may be stuck.
	minFailbackRate = 20
)

// admit returns how many of the wanted failbacks may begin now.
func (p *failbackPacer) admit(now time.Time, wanted, aligning int, sourceFailingOver bool) int {
	owed := max(firstFailbacks+minFailbackRate*int(now.Sub(p.began)/time.Second)-p.given, 0)
	room := owed
	if !sourceFailingOver && aligning <= concurrentFailbacks/2 {
		room = max(room, concurrentFailbacks-aligning)
	}
	n := min(room, wanted)
	p.given += min(n, owed)
	return n
}
