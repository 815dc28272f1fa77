package attempt

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// peer is the HTTP client for a second Lockstep, which runs in front of the source and mirrors back into the source. A switch uses peer to
// send its states to that Lockstep. Only the older form of the configuration has a peer.
type peer struct {
	singleLedger
	*switchover.Peer
	// leader is the cluster id of the destination, whose ledger leads the switch. Every request to the peer contains this id. It is fetched
	// during the check before the switch and then cached, so that clients don't wait for it.
	leader string
}

// servePeer handles the HTTP request that [peer.send] sends.
func (s *switchLeader) servePeer(ctx context.Context, o followRequest) (followResponse, error) {
	o.nextState = func(own epoch.Switch) (epoch.Switch, bool) { return own.Follow(o.Leader, *o.State) }
	return s.handleFollow(ctx, o)
}

func (o *peer) send(ctx context.Context, m *switchover.Mirror, req followRequest) (a followResponse, err error) {
	if o.leader == "" {
		o.leader, err = clusterID(ctx, m.Destination)
		if err != nil {
			return a, fmt.Errorf("the destination does not answer: %w", err)
		}
	}
	req.Mirror = o.Mirror
	req.Leader = o.leader
	// reads the token file again, because the token may have been replaced
	client, err := admin.NewClient(o.Net, o.Address, o.TokenFile)
	if err == nil {
		err = client.Post(ctx, switchover.PathFollow, req, &a)
	}
	there := problem.Wording{Command: func(c problem.Command) problem.Command { return c.With("--admin", o.Address) }}
	for i, w := range a.Failover.Warnings {
		// The operator's commands go to this Lockstep by default, so add the peer's address to the commands in the peer's warnings.
		a.Failover.Warnings[i] = there.Text(w, a.Failover.Commands...)
	}
	a.Failover.Commands.Add(there.Commands(a.Failover.Commands)...)
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return a, problem.Errorf("the Lockstep at %s did not finish in time: look at %s there", o.Address, problem.Run("status"))
	case errors.Is(err, admin.ErrUnreachable):
		return a, fmt.Errorf("no Lockstep answers at %s (source_admin)", o.Address)
	case err != nil:
		return a, fmt.Errorf("the Lockstep at %s: %w", o.Address, err)
	case a.Error != "":
		return a, problem.Errorf("the Lockstep at %s: %s", o.Address, a.failure())
	}
	return a, nil
}

func (o *peer) lostGate(p *switchPlan, responds bool) switchover.Gate {
	if !responds {
		// A separate Lockstep installation runs in front of the source. When the source is back, that installation mirrors into it, and
		// hides the diverged records. So the operator must list those records there.
		return lostSourceGate(problem.Say("when the Lockstep in front of it mirrors back, run %s there", problem.Run("diverged list")))
	}
	return o.singleLedger.lostGate(p, responds)
}

func (o *peer) gates(ctx context.Context, r request, p *switchPlan) []switchover.Gate {
	if r.To != o.s.Cluster {
		return o.switchBackGates(ctx, p, func() []switchover.Gate { return o.peerGates(ctx, r, p) })
	}
	theirs := o.peerGates(ctx, r, p)
	return append(o.s.mirrorGates(ctx, p.m), theirs...)
}

// peerGates asks the peer, a separate Lockstep installation in front of the source, whether it can take part in the switch. It returns the
// result together with the peer's own gates.
//
// The peer can't take part in a switch back while both clusters accept writes. With --discard-local, the operator gives up the
// destination's writes. peerGates then changes p so that the switch runs without the peer.
func (o *peer) peerGates(ctx context.Context, r request, p *switchPlan) []switchover.Gate {
	s, back := o.s, r.To != o.s.Cluster
	no := func(text, remedy string) []switchover.Gate {
		return []switchover.Gate{switchover.RefuseEvenForced(switchBackGate, text, remedy)}
	}
	a, err := o.send(ctx, p.m, followRequest{ClientsIncoming: back})
	if err != nil {
		return no(err.Error(), "mend that, or remove source_admin from the mirror")
	}
	switch source, err := clusterID(ctx, p.m.Source); {
	case err != nil:
		return no("the source does not answer: "+err.Error(), "check source.bootstrap")
	case source != a.Cluster:
		return no("the Lockstep at "+o.Address+" stands in front of another cluster than the source", "correct source_admin")
	}
	_, follows := a.State.Follow(cmp.Or(a.State.Leader, "new"), p.st.Next())
	switch apart := !follows && back && a.State.State() == "POINTED"; {
	case apart && r.DiscardLocal:
		p.other = readOnlySource{o.singleLedger}
		return s.unmirroredBackGates(ctx, r, p.m)
	case apart:
		remedy := problem.Say("give up the writes here with %s", s.SwitchCommand(r.Mirror, r.To).With("--discard-local"))
		return []switchover.Gate{
			switchover.RefuseEvenForced(switchBackGate, "both clusters take writes, because the source was switched with --source-lost", remedy),
		}
	case !follows:
		return no("the Lockstep at "+o.Address+" is "+a.State.State()+" by a switch of its own", "run the command there")
	case r.DiscardLocal:
		return no("a Lockstep keeps the source in step, so nothing needs to be discarded", "leave out --discard-local")
	}
	text := "the Lockstep at " + o.Address + " will keep the source in step"
	if back {
		if err := s.CheckSourceIsPeer(ctx, r.Mirror); err != nil {
			return no(err.Error(), "change the configuration of every instance")
		}
		text = "the Lockstep at " + o.Address + " mirrors back; the lines below are its own, and call this cluster the source"
	}
	for i, g := range a.Gates {
		if g.Remedy != "" {
			a.Gates[i].Remedy = "at " + o.Address + ": " + g.Remedy
		}
	}
	return append([]switchover.Gate{{Name: switchBackGate, Level: switchover.OK, Text: text}}, a.Gates...)
}

func (o *peer) afterSwitchText(a *attempt) problem.Text {
	switch {
	case a.to.side == epoch.SideSource:
		return o.singleLedger.afterSwitchText(a)
	case a.req.Lost:
		return problem.Say("When the source is back, start the Lockstep in front of it, which mirrors back and hides what only the source has.")
	}
	return problem.Say("The Lockstep in front of the source refuses writes and mirrors back; %s says when it has caught up.",
		o.s.checkCommand(a.m.Mirror, a.req.To.Other()))
}
