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

// otherHalf is the other half of an installation at two sites. Clients always go to the leader's cluster, s, because each half leads the
// attempts towards its own.
type otherHalf struct {
	ordered
	s, other *leader
}

func (o otherHalf) ask(ctx context.Context, m *switchover.Mirror, asked order) (answer, error) {
	c := o.other.Cluster
	asked.Mirror = m.Mirror
	asked.Leader = o.s.Names[c.Other()]
	asked.follow = func(own epoch.Switch) (epoch.Switch, bool) {
		var states sites.States
		states[c] = own
		states[c.Other()] = *asked.State
		return states.Copy(c, asked.Leader)
	}
	a, err := o.other.follow(ctx, asked)
	if err == nil && a.Error != "" {
		err = problem.Errorf("cluster %s: %s", o.s.Names[c], a.failure())
	}
	return a, err
}

// tellDecision has nothing to do, because every front copies the decisions of one ledger into the other.
func (otherHalf) tellDecision(context.Context, string, ledger.Switch) {}

// claims is true even if the clients are here already, because a claim also ends a dispute.
func (o otherHalf) claims(mirror string) bool { return o.s.Born(mirror, o.s.Cluster) }

func (o otherHalf) obstacle(mirror string) *switchover.Gate {
	if !o.s.States(mirror).Agreed(o.other.Cluster) {
		g := switchover.Never("state", string(sites.Undecided), problem.Say("look at %s, then run it again", problem.Run("status")))
		g.Passing = true // any instance copies the decision
		return &g
	}
	if old := slices.Concat(o.s.unpaired(), o.other.unpaired()); len(old) > 0 {
		return new(switchover.Never("state",
			"instance "+switchover.Some(slices.Compact(slices.Sorted(slices.Values(old))))+" serves only one cluster",
			"give it the file of the other instances"))
	}
	return nil
}

func (o otherHalf) gates(ctx context.Context, _ request, p *plan) []switchover.Gate {
	var consumers switchover.Gate
	var beside sync.WaitGroup
	beside.Go(func() { consumers = o.s.consumers(ctx, p) })
	gates := o.s.gates(ctx, p.m)
	beside.Wait()
	return append(gates, consumers)
}

func (o otherHalf) lostGate(p *plan, answers bool) switchover.Gate {
	switch {
	case !answers:
		return staysThere(problem.Say("when it is back, %s cuts them, and %s saves them",
			problem.Run("failback --all"), problem.Run("diverged export --all")))
	case o.s.fronts.Sites().Disputed:
		return switchover.Warn("source", "records that only the source has stay there",
			problem.Say("%s then cuts them, and %s saves them", problem.Run("failback --all"), problem.Run("diverged export --all")))
	}
	return stillAnswers(p.m.Mirror, o.s.jointClaim(p.m).moves)
}

// unpaired returns the live instances that still run a part of an installation in two parts.
func (s *leader) unpaired() (ids []string) {
	for _, i := range s.View.Instances() {
		if _, paired := i.Site(); !paired && time.Now().Before(i.Lease) {
			ids = append(ids, i.ID)
		}
	}
	return ids
}

func (o otherHalf) arm(ctx context.Context, a *attempt, p *plan) error {
	s, next := o.s, &a.st.Switch
	a.returning = s.wereHere(a.m.Mirror)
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
	if !a.req.along {
		a.req.joint = s.jointClaim(a.m)
	}
	*next = p.states.Claim(s.Cluster, time.Now().UnixMilli())
	next.Seq = max(next.Seq, a.req.joint.seq)
	next.Claim = next.Seq
	if len(s.unpaired()) > 0 {
		next.Claim = 0 // an earlier release would refuse the state, and shut its front
	}
	switch {
	case !next.Settled():
	case s.mayHaveLeft(p):
		next.Raise = raiseAbove(a.m, p.states)
		return a.takeBack(ctx, p.st)
	case !a.req.along && !a.req.joint.moves:
		// The claim moves nobody. An instance that misses it shows this cluster anyway, so no warning about a failover applies.
		a.staying = s.fronts.Stayed(s.Cluster, next.Claim, p.st.Claim)
	}
	return nil
}

// mayHaveLeft reports whether clients may have gone to the other cluster, although this ledger still has them here.
func (s *leader) mayHaveLeft(p *plan) bool {
	return p.st.Step == epoch.SwitchHeld || p.states.MayHave(s.Cluster.Other())
}

// takeBack prepares for such clients. Their claim is settled at once, so it has no fence behind which to do that. was is the state before it.
func (a *attempt) takeBack(ctx context.Context, was ledger.Switch) error {
	a.report.Data = "The clients may have been on the source. " + missingAfter(was.At)
	a.report.Warnings, _ = a.s.noteReturn(ctx, a.m, a.st.Seq, true)
	if was.Step != epoch.SwitchHeld { // producers may be at work here, and their transactions must not break
		return nil
	}
	// The coordinators here still know the producers, and would let one commit the rest of a transaction that it has begun there (W5).
	h, err := a.handOver(ctx, nil)
	a.report.Warnings = append(a.report.Warnings, h.warnings...)
	return err
}

// raiseAbove returns a raise for clients that come from a lost cluster to partitions which have not followed it. That
// cluster's failover has added a step to the epochs that they had seen, and its elections since have added far less.
func raiseAbove(m *switchover.Mirror, states sites.States) int32 {
	return max(states[sites.First].Raise, states[sites.Second].Raise) + 2*m.BumpStep
}

// unfollowed says whether clients come back to partitions that have not followed the lost source. The report then has no
// bound on the loss.
type unfollowed struct {
	found    bool
	warnings []string
}

// raise looks for such partitions, because their clients need one.
func (otherHalf) raise(ctx context.Context, a *attempt) int32 {
	a.behind.warnings, a.behind.found = a.s.noteReturn(ctx, a.m, a.st.Seq, a.req.Lost && a.returning)
	if !a.behind.found {
		return a.req.joint.raise
	}
	return max(a.req.joint.raise, raiseAbove(a.m, a.s.States(a.m.Mirror)))
}

// noteReturn is for clients that come back from a lost source to topics that have not been mirroring it. Their consumers may have read
// further there, and would skip new records here. So it stores in the ledger where those topics' logs end, for the fronts. seq numbers the
// state of the switch that has failed the other topics over. Without fromLost, it only removes what an earlier return has stored. behind
// says that there may be such topics.
func (s *leader) noteReturn(ctx context.Context, m *switchover.Mirror, seq int64, fromLost bool) (warnings []string, behind bool) {
	ctx, cancel := context.WithTimeout(ctx, switchover.AskLimit)
	defer cancel()
	var here ends.Cluster
	var unread error
	if fromLost {
		here, unread = ends.Read(ctx, m.Destination, s.Concerns(m))
	}
	noted := returnnote.Ends{}
	for k := range here.Of {
		// One partition that has not mirrored the source puts its topic on the list. The next loop fills in the ends.
		p := s.View.Partition(k.Topic, k.Partition)
		switch {
		case p == nil || p.Record == nil || !p.Record.Begun():
			noted[k.Topic] = nil // Nothing is known to have been mirrored into it.
		case p.Mark() != seq:
			noted[k.Topic] = nil // This switch has not ordered its failover. A switch's commands carry its state's number as their mark.
		case p.Stopped() && p.Record.Left == nil:
			noted[k.Topic] = nil // It has failed over before it was compared with the source's log, so no end of a copy (Left) is known.
		}
	}
	for _, k := range slices.SortedFunc(maps.Keys(here.Of), partkey.Compare) {
		if of, ok := noted[k.Topic]; ok {
			noted[k.Topic] = append(of, here.Of[k].Log)
		}
	}
	if len(noted) > 0 {
		warnings = append(warnings,
			"topic "+switchover.Some(slices.Sorted(maps.Keys(noted)))+
				" has not followed the source, so all that clients wrote to it there is missing: restart its consumers")
	}
	if err := returnnote.Put(ctx, s.View, s.Writer, m.Mirror, noted); err != nil { // nothing may keep clients on a lost source
		warnings = append(warnings, "consumers that have read further on the source may skip records here: "+err.Error())
	}
	return warnings, len(noted) > 0 || unread != nil
}

// wereHere reports whether the clients have been on this half's cluster before, or may have been.
func (s *leader) wereHere(mirror string) bool {
	stay, err := s.Book(mirror).Stay(epoch.SideDestination)
	switch {
	case s.Cluster == sites.First:
		return true // This cluster is the first in the configuration, on which all clients begin.
	case stay != nil || err != nil:
		return true // A switch to this cluster has left an entry in the ledger (the stay), or may have, if that can't be read.
	}

	// A wave's clients may have been here before the wave was defined, when they still belonged to its mirror, s.Whole.
	return mirror != s.Whole && s.wereHere(s.Whole)
}

func (o otherHalf) leaving(a *attempt) (txnnote.Book, epoch.Side) {
	return txnnote.OfCluster(o.other.Book(a.m.Mirror), o.s.Book(a.m.Mirror))
}

// joint is what the claims of a mirror and its waves have in common.
type joint struct {
	seq int64 // the journal of zero_loss knows a failover by it
	// raise is for clients that come back to the first cluster. They may have read the copies of topics that have stayed there (W11).
	raise int32
	moves bool // some clients are on the other cluster
}

func (s *leader) jointClaim(m *switchover.Mirror) (j joint) {
	stayed, moved := false, false
	for states := range s.fronts.EachStates {
		j.seq = max(j.seq, states.Claim(s.Cluster, time.Now().UnixMilli()).Seq)
		j.raise = max(j.raise, raiseAbove(m, states))
		stayed = stayed || states.Says(s.Cluster) == s.Cluster
		moved = moved || states.Says(s.Cluster) != s.Cluster
	}
	j.moves = moved
	if s.Cluster != sites.First || !stayed || !moved {
		j.raise = 0
	}
	return j
}

func (a *attempt) noteStaying(ctx context.Context) {
	if a.staying != nil {
		ctx, cancel := context.WithTimeout(ctx, switchover.AskLimit)
		defer cancel()
		_ = a.s.Writer.PutNotes(ctx, a.staying) // status then warns of more than it has to
	}
}

func (o otherHalf) watch(a *attempt) problem.Text {
	switch {
	case !a.req.Lost:
		return problem.Say("The source follows the destination now; %s says when it has caught up.",
			o.s.checkTowards(a.m.Mirror, a.req.To.Other()))
	case a.staying != nil:
		return problem.Say("They were there already, so nobody has moved. "+
			"With zero_loss, this has lifted the hold until the source has caught up. %s does only that, and can last through maintenance.",
			problem.Run("lift"))
	case a.fenced.IsZero():
		return problem.Say("When the source is back, %s says how it follows again.", problem.Run("status"))
	}
	return problem.Say("When the source is back, %s lets it follow again. That cuts the records that only it has, and %s then saves them.",
		problem.Run("failback --all"), problem.Run("diverged export --all --output cut.jsonl"))
}
