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

// runUpkeep watches a mirror's switch state in the ledger, and does the background work that each state needs. For example, it gives up an
// overdue switch, and restarts mirroring into the cluster that the clients have left. Every instance runs it, so this work is done even if
// the instance that ran the switch dies (W12). inherited is the sequence number of the state that this process found when it started.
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
				// The proxy relies on the end offsets of the completed copies only after this instance has read the whole ledger again
				// ([ledger.View.CopyComplete]). This call merely speeds that up, so its error is ignored.
				wg.Go(func() { _, _ = s.View.Sync(ctx, time.Now()) })
			}
			if came && st.Instance == s.ID && !st.Lost {
				// If the moved consumers stay in their groups on the source, the checks of other mirrors and waves warn of running clients.
				// That is the only harm, so the error is ignored.
				wg.Go(func() { _ = s.DismissMovedMembers(ctx, mirror, epoch.SideSource) })
			}
			if st.Side == epoch.SideSource && s.Cluster == sites.First {
				wg.Go(func() { s.SyncInputOffsets(ctx, mirror) })
			}
			if st.Side == epoch.SideSource {
				s.keepMirroring(ctx, mirror, st)
			}
		case st.Leader == "":
			// A switch is under way, and its state is not a copy from the other ledger (Leader is empty), so it can be given up here. If
			// the instance that runs the switch has died, the clients would otherwise wait for ever.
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

// keepMirroring makes sure that this cluster mirrors the other cluster while the clients are there. A switch leaves this cluster's
// partitions failed over if it moves the clients away, or if it is given up. keepMirroring gives these partitions a failback command. It
// keeps checking until ctx ends, because a failover command of an abandoned switch may reach the ledger late.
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
				// The partition's failover belongs to a switch that was given up. Fail it back at once. The rate limit only protects
				// clients that have just moved, and no client has.
				failbacks = append(failbacks, failbackCommand(p, st.Seq, now))
			case copier.AwaitsSource(mirror, p.Topic, p.Partition):
				// The clients have just moved away, and their new cluster has yet to fail its partition over. A failback here could only
				// wait for that.
				waiting++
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

// removeMovedMembers cleans up the consumer groups on the destination, after the clients have left that cluster. It removes the departed
// members, which would otherwise stay until their sessions time out (W16).
func (s *switchLeader) removeMovedMembers(ctx context.Context, mirror string) {
	m, err := s.Mirror(mirror)
	if err != nil || m.Group == nil {
		return
	}
	// RemoveReaders removes the members of every group that reads the mirror's topics. That is safe only if no other mirror or wave has its
	// clients on the destination. Otherwise a group that no front has seen yet might be theirs, and still be running.
	if !slices.ContainsFunc(s.Siblings(mirror), func(name string) bool { return s.EffectiveState(name).Side == s.Cluster.Side() }) {
		_, err = groupmove.RemoveReaders(ctx, m.Destination, s.WithoutMovedGroups(m).Group, m.Topic)
	}
	err = cmp.Or(err, s.DismissMovedMembers(ctx, mirror, epoch.SideDestination))
	if err != nil && ctx.Err() == nil {
		s.Logger.Warn("the clients that have left stay members of their groups here until their sessions end", "mirror", mirror, "err", err)
	}
}

// prepareForReturn runs after the clients have left this cluster. It removes them from their consumer groups here, and makes the mirror
// into this cluster look for topics to copy at once. This only saves time, because the mirror also looks for new topics periodically.
func (s *switchLeader) prepareForReturn(ctx context.Context, mirror string) {
	s.removeMovedMembers(ctx, mirror)
	// The clients' topics are now on the other cluster, so the mirror into this cluster should find some. If it has no partitions, it could
	// not connect to that cluster yet, so look again.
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

// failbackCommand returns a command that fails a partition back. Of a partition's commands, the one with the highest sequence number wins,
// and this command gets the lowest number that is still accepted.
//
// Suppose that this instance hangs, and stores the command only after a later failover. The failover's command then has the higher number.
// So the delayed failback can't truncate what clients have written since (W12).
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
	// Some failbacks may begin regardless of the load: firstFailbacks at once, and minFailbackRate more each second. given is how many of
	// these have begun.
	given int
}

const (
	// firstFailbacks is the number of partitions that may begin their failback immediately after a switch. They include the partitions that
	// clients are writing to, because the clients' new cluster fails those over first.
	firstFailbacks = 1000
	// concurrentFailbacks is how many partitions may be in LOG_ALIGNMENT at a time, once firstFailbacks is used up. These further failbacks
	// begin only after the clients' new cluster has failed over all its partitions.
	concurrentFailbacks = 400
	// minFailbackRate is the number of failbacks that may begin each second even if the other limits would allow none. Without it, stuck
	// partitions on either cluster could block all remaining failbacks.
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
