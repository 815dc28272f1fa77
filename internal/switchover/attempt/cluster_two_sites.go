package attempt

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seating"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/producers/txnnote"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/ends"
	"github.com/lockstep-kafka/lockstep/internal/switchover/returnnote"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// otherSite represents the cluster that a switch's clients leave, in an installation with two sites. There, every instance serves the
// ledgers of both clusters. So otherSite passes the switch's states to that cluster's ledger by function calls, without a network request
// to another instance.
//
// The field s handles the cluster that the clients move to, and runs the switch.
type otherSite struct {
	followerSteps
	s, other *switchLeader
}

func (o otherSite) send(ctx context.Context, m *switchover.Mirror, req followRequest) (followResponse, error) {
	c := o.other.Cluster
	req.Mirror = m.Mirror
	req.Leader = o.s.Names[c.Other()]
	req.nextState = func(own epoch.Switch) (epoch.Switch, bool) {
		var states sites.States
		states[c] = own
		states[c.Other()] = *req.State
		return states.Copy(c, req.Leader)
	}
	a, err := o.other.handleFollow(ctx, req)
	if err == nil && a.Error != "" {
		err = problem.Errorf("cluster %s: %s", o.s.Names[c], a.failure())
	}
	return a, err
}

// resendDecision would send a switch's final state to the other cluster again. With two sites it does nothing, because every front copies
// that state from one ledger into the other.
func (otherSite) resendDecision(context.Context, string, ledger.Switch) {}

// needsLostSwitch reports whether a switch with --lost must be run for a mirror or wave. It must be run for each one that has a switch
// state of its own, even if the clients are on this cluster already. The reason is that such a switch also ends a dispute, in which each
// site has declared the other lost.
func (o otherSite) needsLostSwitch(mirror string) bool { return o.s.HasOwnState(mirror, o.s.Cluster) }

func (o otherSite) stateObstacle(mirror string) *switchover.Gate {
	if !o.s.States(mirror).Agreed(o.other.Cluster) {
		g := switchover.RefuseEvenForced("state", string(sites.Undecided),
			problem.Say("look at %s, then run it again", problem.Run("status")))
		// The two ledgers disagree only briefly, because the instances copy a switch's final state from one ledger into the other.
		g.Transient = true
		return &g
	}
	if old := slices.Concat(o.s.singleClusterInstances(), o.other.singleClusterInstances()); len(old) > 0 {
		return new(switchover.RefuseEvenForced("state",
			"instance "+switchover.FirstFew(slices.Compact(slices.Sorted(slices.Values(old))))+" serves only one cluster",
			"give it the file of the other instances"))
	}
	return nil
}

func (o otherSite) gates(ctx context.Context, _ request, p *switchPlan) []switchover.Gate {
	var consumers switchover.Gate
	var beside sync.WaitGroup
	beside.Go(func() { consumers = o.s.checkConsumers(ctx, p) })
	gates := o.s.mirrorGates(ctx, p.m)
	beside.Wait()
	return append(gates, consumers)
}

func (o otherSite) lostGate(p *switchPlan, responds bool) switchover.Gate {
	switch {
	case !responds:
		return lostSourceGate(problem.Say("when it is back, %s hides them, and %s saves them",
			problem.Run("failback --all"), problem.Run("diverged export --all")))
	case o.s.fronts.Sites().Disputed:
		return switchover.Warn("source", "records that only the source has stay there",
			problem.Say("%s then hides them, and %s saves them", problem.Run("failback --all"), problem.Run("diverged export --all")))
	}
	return reachableSourceGate(p.m.Mirror, o.s.computeSharedClaim(p.m).moves)
}

// singleClusterInstances returns the ids of the running instances that serve only one of the two clusters. Such instances still use the
// older form of the configuration, in which each cluster has its own installation.
func (s *switchLeader) singleClusterInstances() (ids []string) {
	for _, i := range s.View.Instances() {
		if _, paired := i.Site(); !paired && time.Now().Before(i.Lease) {
			ids = append(ids, i.ID)
		}
	}
	return ids
}

func (o otherSite) arm(ctx context.Context, a *attempt, p *switchPlan) error {
	s, next := o.s, &a.st.Switch
	a.returning = s.hadClients(a.m.Mirror)
	a.st.Peer = true
	if !a.req.Lost {
		*next = p.states.Arm(s.Cluster)
		a.seats = seating.New(seating.Options{
			Attempt: seatnote.Attempt{Mirror: a.m.Mirror, Number: next.Attempt},
			From:    s.seatSource(a.m),
			To:      s.seatCluster(),
			Dialer:  s.Dialer,
		})
		return nil
	}
	if !a.req.triggeredByWave {
		a.req.claim = s.computeSharedClaim(a.m)
	}
	*next = p.states.Claim(s.Cluster, time.Now().UnixMilli())
	next.Seq = max(next.Seq, a.req.claim.seq)
	next.Claim = next.Seq
	if len(s.singleClusterInstances()) > 0 {
		// Such an instance may run an earlier release, which can't read a state in which Claim is set, and would shut its front.
		next.Claim = 0
	}
	switch {
	case !next.Settled():
	case s.mayHaveLeft(p):
		next.Raise = raiseAfterLoss(a.m, p.states)
		return a.prepareImmediateReturn(ctx, p.st)
	case !a.req.triggeredByWave && !a.req.claim.moves:
		// This switch with --lost moves no client, because all are on this cluster already. Even an instance that misses the switch sends
		// its clients here. So prepare a ledger note that keeps the status from reporting this switch as a failover.
		a.noMoveNote = s.fronts.NoMoveNote(s.Cluster, next.Claim, p.st.Claim)
	}
	return nil
}

// mayHaveLeft reports whether clients may have moved to the other cluster, although this ledger still shows them on this cluster.
func (s *switchLeader) mayHaveLeft(p *switchPlan) bool {
	return p.st.Step == epoch.SwitchHeld || p.states.MayHaveClients(s.Cluster.Other())
}

// prepareImmediateReturn handles a switch with --lost when this ledger shows the clients on this cluster already. The clients may in fact
// have moved to the lost cluster, without this ledger being updated. So prepareImmediateReturn stores the log ends and transactional ids
// that returning clients need.
//
// Such a switch stores its final state at once, and has no state FENCED in which to do this. The last parameter is the state before the
// switch.
func (a *attempt) prepareImmediateReturn(ctx context.Context, was ledger.Switch) error {
	a.report.Data = "The clients may have been on the source. " + missingAfterText(was.At)
	a.report.Warnings, _ = a.s.storeReturnEnds(ctx, a.m, a.st.Seq, true)
	if was.Step != epoch.SwitchHeld {
		// Only in the state HELD is it certain that this cluster accepts no writes. In other states, producers may be active here, and
		// their transactions must not break.
		return nil
	}
	// This cluster's coordinators still have the producers' ids. They would let a producer commit the rest of a transaction that it began
	// on the lost cluster (W5).
	h, err := a.handOverTxns(ctx, nil)
	a.report.Warnings = append(a.report.Warnings, h.warnings...)
	return err
}

// raiseAfterLoss returns how much the fronts must add to this cluster's leader epochs, so that they exceed all epochs that clients saw on a
// lost cluster. It is used for partitions that were not mirroring the lost cluster, whose epochs are therefore unknown.
//
// When the clients failed over to that cluster, their epochs rose by m.BumpStep. Leader elections there have added far less. So a second
// m.BumpStep covers the elections.
func raiseAfterLoss(m *switchover.Mirror, states sites.States) int32 {
	return max(states[sites.First].Raise, states[sites.Second].Raise) + 2*m.BumpStep
}

// unmirroredReturn describes a special case of a switch with --lost: the clients go back to a cluster on which some topics were not
// mirroring the lost cluster. Any amount of records may be missing in those topics. The switch's report uses this type to warn of them.
type unmirroredReturn struct {
	found    bool
	warnings []string
}

// epochRaise returns the least that the fronts must add to the leader epochs after the switch. Clients ignore metadata with lower epochs
// than they have seen. After a switch with --lost, a partition that was not mirroring the lost cluster may have such lower epochs, so
// epochRaise looks for these partitions.
func (otherSite) epochRaise(ctx context.Context, a *attempt) int32 {
	a.unmirrored.warnings, a.unmirrored.found = a.s.storeReturnEnds(ctx, a.m, a.st.Seq, a.req.Lost && a.returning)
	if !a.unmirrored.found {
		return a.req.claim.raise
	}
	return max(a.req.claim.raise, raiseAfterLoss(a.m, a.s.States(a.m.Mirror)))
}

// storeReturnEnds protects consumers that go back to this cluster because the other cluster is lost. If a topic here was not mirroring the
// lost cluster, its consumers may have read to offsets beyond this cluster's log end, and would skip new records. So storeReturnEnds stores
// the log end offsets of such topics in the ledger, for the fronts. The second result is true if there may be such topics.
//
// seq is the sequence number in this switch's failover commands. If fromLost is false, storeReturnEnds only removes the offsets that an
// earlier call has stored.
func (s *switchLeader) storeReturnEnds(
	ctx context.Context,
	m *switchover.Mirror,
	seq int64,
	fromLost bool,
) (warnings []string, behind bool) {
	ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
	defer cancel()
	var here ends.Snapshot
	var unread error
	if fromLost {
		here, unread = ends.Read(ctx, m.Destination, s.MovedTopics(m))
	}
	logEnds := returnnote.Ends{}
	for k := range here.Of {
		// A topic is listed if any of its partitions has not mirrored the source. The next loop fills in the log ends.
		p := s.View.Partition(k.Topic, k.Partition)
		switch {
		case p == nil || p.Record == nil || !p.Record.Begun():
			logEnds[k.Topic] = nil // Nothing is known to have been mirrored into the partition.
		case p.Mark() != seq:
			// This switch has not failed the partition over. Otherwise the partition's last failover command would carry this switch's
			// sequence number.
			logEnds[k.Topic] = nil
		case p.Stopped() && p.Record.Left == nil:
			// The partition failed over before it was aligned with the source's log, so it is not known where its copy ends (Left).
			logEnds[k.Topic] = nil
		}
	}
	for _, k := range slices.SortedFunc(maps.Keys(here.Of), partkey.Compare) {
		if of, ok := logEnds[k.Topic]; ok {
			logEnds[k.Topic] = append(of, here.Of[k].Log)
		}
	}
	if len(logEnds) > 0 {
		warnings = append(warnings,
			"topic "+switchover.FirstFew(slices.Sorted(maps.Keys(logEnds)))+
				" has not followed the source, so all that clients wrote to it there is missing: restart its consumers")
	}
	if err := returnnote.Put(ctx, s.View, s.Writer, m.Mirror, logEnds); err != nil {
		// only warn, because no error may keep the clients on a lost source
		warnings = append(warnings, "consumers that have read further on the source may skip records here: "+err.Error())
	}
	return warnings, len(logEnds) > 0 || unread != nil
}

// hadClients reports whether the mirror's clients have been on this cluster before, or may have been.
func (s *switchLeader) hadClients(mirror string) bool {
	snapshot, err := s.TxnNotes(mirror).Snapshot(epoch.SideDestination)
	switch {
	case s.Cluster == sites.First:
		return true // This cluster is the first in the configuration, on which all clients begin.
	case snapshot != nil || err != nil:
		// An earlier switch to this cluster has left its entry about transactional ids in the ledger. An entry that can't be read is
		// assumed to exist.
		return true
	}

	// A wave's clients may have been on this cluster before the wave was defined, when they still belonged to the whole mirror, s.Whole.
	return mirror != s.Whole && s.hadClients(s.Whole)
}

func (o otherSite) sourceTxnStore(a *attempt) (txnnote.Store, epoch.Side) {
	return txnnote.FindSnapshot(o.other.TxnNotes(a.m.Mirror), o.s.TxnNotes(a.m.Mirror))
}

// sharedClaim holds the values that a mirror and all its waves must have in common when the operator switches them with --lost, such as the
// switch's sequence number.
type sharedClaim struct {
	seq int64 // seq is the switch's sequence number, by which zero_loss identifies a failover in its journal.
	// raise is what the fronts add to the leader epochs when clients go back to the cluster on which they originally ran. While away, these
	// clients may have read copies of topics whose producers had stayed behind. The copies show higher epochs than the originals, and
	// clients ignore metadata with lower epochs (W11).
	raise int32
	moves bool // some clients are on the other cluster
}

func (s *switchLeader) computeSharedClaim(m *switchover.Mirror) (j sharedClaim) {
	stayed, moved := false, false
	for states := range s.fronts.EachStates {
		j.seq = max(j.seq, states.Claim(s.Cluster, time.Now().UnixMilli()).Seq)
		j.raise = max(j.raise, raiseAfterLoss(m, states))
		stayed = stayed || states.ClientsPer(s.Cluster) == s.Cluster
		moved = moved || states.ClientsPer(s.Cluster) != s.Cluster
	}
	j.moves = moved
	if s.Cluster != sites.First || !stayed || !moved {
		j.raise = 0
	}
	return j
}

func (a *attempt) storeNoMoveNote(ctx context.Context) {
	if a.noMoveNote != nil {
		ctx, cancel := context.WithTimeout(ctx, switchover.RequestTimeout)
		defer cancel()
		_ = a.s.Writer.PutNotes(ctx, a.noMoveNote) // if this fails, the status only shows unnecessary warnings
	}
}

func (o otherSite) afterSwitchText(a *attempt) problem.Text {
	switch {
	case !a.req.Lost:
		return problem.Say("The source follows the destination now; %s says when it has caught up.",
			o.s.checkCommand(a.m.Mirror, a.req.To.Other()))
	case a.noMoveNote != nil:
		return problem.Say("They were there already, so nobody has moved. "+
			"With zero_loss, this has lifted the hold until the source has caught up. %s does only that, and can last through maintenance.",
			problem.Run("lift"))
	case a.fencedAt.IsZero():
		return problem.Say("When the source is back, %s says how it follows again.", problem.Run("status"))
	}
	return problem.Say("When the source is back, %s lets it follow again. That hides the records that only it has, and %s then saves them.",
		problem.Run("failback --all"), problem.Run("diverged export --all --output diverged.jsonl"))
}
