package cutover

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/returnnote"
	"github.com/lockstep-kafka/lockstep/internal/ledger/txnnote"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/sites"
)

// This file has what an attempt does differently in an installation at two sites. s is the half that clients go to.

// other returns the half that they leave.
func (s *Service) other() *Service { return s.pair.o.Halves[s.cluster.Other()] }

// names returns the names of the cluster that clients leave and of the one that they go to. Both are empty unless s is a half.
func (s *Service) names() (from, to string) {
	if s.pair == nil {
		return "", ""
	}
	return s.pair.o.Names[s.cluster.Other()], s.pair.o.Names[s.cluster]
}

// Way names the clusters of a half, and is empty for any other service.
func (s *Service) Way() (w sites.Way) {
	if w.From, w.To = s.names(); s.pair != nil && len(s.selection(s.pair.o.Mirror).Waves()) > 0 {
		w.Whole = s.pair.o.Mirror
	}
	return w
}

// towards suggests the planned switch of a mirror or a wave to a side, as [Service.forward] names those.
func (s *Service) towards(mirror string, side epoch.Side) problem.Command {
	switch {
	case s.pair == nil && side == epoch.SideSource:
		return command(mirror, "--back")
	case s.pair == nil:
		return command(mirror)
	case mirror == s.pair.o.Mirror:
		return problem.Run("switch --to", s.pair.o.Names[side])
	}
	return command(mirror, "--to", s.pair.o.Names[side])
}

// pairGate says whether both ledgers allow an attempt.
func (s *Service) pairGate(r Request, states sites.States) Gate {
	const name = "state"
	from, to := s.names()
	here, there := s.pair.stored(r.Mirror, s.cluster), s.pair.stored(r.Mirror, s.cluster.Other())
	later, ordered := states.Later()
	lost := problem.Hint("switch --to", to, "--lost")
	switch {
	case !s.o.View.Fresh():
		return never(name, "this instance can't read the ledger of cluster "+to, "look at `lockstep status`")
	case here.Err != nil || there.Err != nil && !r.SourceLost:
		return never(name, errBroken.Error(), "`lockstep instances` shows the releases")
	case r.SourceLost:
		return Gate{Name: name, Level: OK, Text: "cluster " + to + " answers"}
	case !ordered:
		return never(name, "both clusters take writes, because "+errDisputed.Error(), "if "+to+" is to keep the clients, run "+lost)
	case states.Says(later) == s.cluster && here.Settled():
		return never(name, "the clients are on "+to+" already", s.towards(r.Mirror, s.cluster.Other().Side()).Hint()+" moves them")
	case !s.other().o.View.Fresh():
		return never(name, "this instance can't read the ledger of cluster "+from, "if that cluster is lost, run "+lost)
	case !here.Settled() || !there.Settled():
		return never(name, fmt.Sprintf("attempt %d is under way", max(here.Attempt, there.Attempt)), "wait for its end, which its --max-pause bounds")
	case !states.Agreed(s.cluster.Other()):
		g := never(name, errUnknown.Error(), "look at `lockstep status`, then run it again")
		g.Passing = true // any instance copies the decision
		return g
	}
	if old := slices.Concat(s.unpaired(), s.other().unpaired()); len(old) > 0 {
		return never(name, "instance "+some(slices.Compact(slices.Sorted(slices.Values(old))))+" serves only one cluster", "give it the file that has the key clusters")
	}
	return Gate{Name: name, Level: OK, Text: "the clients are on " + from}
}

// unpaired returns the live instances that still run a part of an installation in two parts.
func (s *Service) unpaired() (ids []string) {
	for _, i := range s.o.View.Instances() {
		if _, paired := i.Site(); !paired && time.Now().Before(i.Lease) {
			ids = append(ids, i.ID)
		}
	}
	return ids
}

// arm returns an attempt's first state.
func (s *Service) arm(r Request, p *plan) epoch.Switch {
	switch {
	case s.pair == nil && r.SourceLost:
		return p.st.SourceLost()
	case s.pair == nil:
		return p.st.Next()
	case !r.SourceLost:
		return p.states.Arm(s.cluster)
	}
	next := p.states.Claim(s.cluster, time.Now().UnixMilli())
	next.Seq = max(next.Seq, r.joint.seq)
	if next.Claim = next.Seq; next.Settled() && s.mayHaveLeft(p) {
		next.Raise = raiseAbove(p.m, p.states)
	}
	if len(s.unpaired()) > 0 {
		next.Claim = 0 // an earlier release would refuse the state, and shut its front
	}
	return next
}

// mayHaveLeft reports whether clients may have gone to the other cluster, although this ledger still has them here.
func (s *Service) mayHaveLeft(p *plan) bool {
	other := s.cluster.Other()
	later, ordered := p.states.Later()
	return p.st.Step == epoch.SwitchHeld || p.states[other].Seq > 0 && p.states.Says(other) == other && (!ordered || later == other)
}

// raiseAbove returns a raise for clients that come from a lost cluster to partitions which have not followed it. That
// cluster's failover has added a step to the epochs that they had seen, and its elections since have added far less.
func raiseAbove(m *Mirror, states sites.States) int32 {
	return max(states[sites.First].Raise, states[sites.Second].Raise) + 2*m.BumpStep
}

// unfollowed takes back the report's bound on the loss if clients come back to partitions that have not followed the lost source.
// It returns the raise that they need then.
func (a *attempt) unfollowed(ctx context.Context, got *arrived) (raise int32) {
	warnings, behind := a.s.noteReturn(ctx, a.m, a.st.Seq, a.req.SourceLost && a.returning)
	if got.Warnings = append(got.Warnings, warnings...); !behind {
		return 0
	}
	got.Data = got.besideZeroLoss(unknownLoss)
	got.Facts = got.Data
	return raiseAbove(a.m, a.s.pair.states(a.m.Mirror))
}

// noteReturn tells the fronts where the logs end that the state seq has not stopped. Unless the clients come back from a lost
// source, it only removes what an earlier return has noted. behind says that there may be such logs.
func (s *Service) noteReturn(ctx context.Context, m *Mirror, seq int64, fromLost bool) (warnings []string, behind bool) {
	ctx, cancel := context.WithTimeout(ctx, askLimit)
	defer cancel()
	var here ends
	var unread error
	if fromLost {
		here, unread = readEnds(ctx, m.Destination, s.concerns(m))
	}
	noted := returnnote.Ends{}
	for k := range here.of {
		p := s.o.View.Partition(k.Topic, k.Partition)
		// A stop before the first alignment leaves the log as it was.
		if p == nil || p.Record == nil || !p.Record.Begun() || p.Mark() != seq || stopped(p) && p.Record.Left == nil {
			noted[k.Topic] = nil
		}
	}
	for _, k := range slices.SortedFunc(maps.Keys(here.of), partkey.Compare) {
		if of, ok := noted[k.Topic]; ok {
			noted[k.Topic] = append(of, here.of[k].log)
		}
	}
	if len(noted) > 0 {
		warnings = append(warnings, "topic "+some(slices.Sorted(maps.Keys(noted)))+" has not followed the source, so all that clients wrote to it there is missing: restart its consumers")
	}
	if err := returnnote.Put(ctx, s.o.View, s.o.Writer, m.Mirror, noted); err != nil { // nothing may keep clients on a lost source
		warnings = append(warnings, "consumers that have read further on the source may skip records here: "+err.Error())
	}
	return warnings, len(noted) > 0 || unread != nil
}

// wereHere reports whether the clients have been on this half's cluster before, or may have been.
func (s *Service) wereHere(mirror string) bool {
	stay, err := s.book(mirror).Stay(epoch.SideDestination)
	return s.cluster == sites.First || stay != nil || err != nil || mirror != s.pair.o.Mirror && s.wereHere(s.pair.o.Mirror)
}

func (s *Service) book(mirror string) txnnote.Book {
	return txnnote.Book{View: s.o.View, Writer: s.o.Writer, Mirror: mirror}
}

// leaving returns the book with the stay that the attempt ends, and that stay's side in it.
func (a *attempt) leaving() (txnnote.Book, epoch.Side) {
	if a.s.pair == nil {
		return a.s.book(a.m.Mirror), a.st.Side
	}
	return txnnote.OfCluster(a.s.other().book(a.m.Mirror), a.s.book(a.m.Mirror))
}

// follows returns the state with which s follows a leader's, and whether that is news.
func (s *Service) follows(st ledger.Switch, o order) (epoch.Switch, bool) {
	if s.pair == nil {
		return st.Follow(o.Leader, *o.State)
	}
	var states sites.States
	states[s.cluster], states[s.cluster.Other()] = st.Switch, *o.State
	return states.Copy(s.cluster, o.Leader)
}

// fronts returns the instances that have a front, by any ledger that this one has read.
func (s *Service) fronts(mirror string) []string {
	all := s.awaited(mirror, true)
	if s.pair != nil {
		maps.Copy(all, s.other().awaited(mirror, true))
	}
	return slices.Sorted(maps.Keys(all))
}
