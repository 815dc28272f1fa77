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

// peer is a source with a Lockstep of its own in front of it, which mirrors back and takes orders over HTTP.
// Only older files describe this.
type peer struct {
	alone
	*switchover.Peer
	leader string // the id of this Lockstep's destination; the check learns it, so that no client waits for that
}

// orderedByPeer is the other end of [peer.ask].
func (s *leader) orderedByPeer(ctx context.Context, o order) (answer, error) {
	o.follow = func(own epoch.Switch) (epoch.Switch, bool) { return own.Follow(o.Leader, *o.State) }
	return s.follow(ctx, o)
}

func (o *peer) ask(ctx context.Context, m *switchover.Mirror, asked order) (a answer, err error) {
	if o.leader == "" {
		o.leader, err = clusterID(ctx, m.Destination)
		if err != nil {
			return a, fmt.Errorf("the destination does not answer: %w", err)
		}
	}
	asked.Mirror = o.Mirror
	asked.Leader = o.leader
	client, err := admin.NewClient(o.Net, o.Address, o.TokenFile) // reads the token again, which may have been replaced
	if err == nil {
		err = client.Post(ctx, switchover.PathFollow, asked, &a)
	}
	there := problem.Wording{Command: func(c problem.Command) problem.Command { return c.With("--admin", o.Address) }}
	for i, w := range a.Arrived.Warnings { // the operator talks to this Lockstep
		a.Arrived.Warnings[i] = there.Text(w, a.Arrived.Commands...)
	}
	a.Arrived.Commands.Add(there.Commands(a.Arrived.Commands)...)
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

func (o *peer) lostGate(p *plan, answers bool) switchover.Gate {
	if !answers { // the source is read through the peer, which cuts the records when it follows again
		return staysThere(problem.Say("when the Lockstep in front of it mirrors back, run %s there", problem.Run("diverged list")))
	}
	return o.alone.lostGate(p, answers)
}

func (o *peer) gates(ctx context.Context, r request, p *plan) []switchover.Gate {
	if r.To != o.s.Cluster {
		return o.returnGates(ctx, p, func() []switchover.Gate { return o.theirGates(ctx, r, p) })
	}
	theirs := o.theirGates(ctx, r, p)
	return append(o.s.gates(ctx, p.m), theirs...)
}

// theirGates asks the peer whether it would follow, and leaves it out of the plan if it can't.
func (o *peer) theirGates(ctx context.Context, r request, p *plan) []switchover.Gate {
	s, back := o.s, r.To != o.s.Cluster
	no := func(text, remedy string) []switchover.Gate {
		return []switchover.Gate{switchover.Never(wayBack, text, remedy)}
	}
	a, err := o.ask(ctx, p.m, order{Arrive: back})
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
		p.other = absent{o.alone}
		return s.atOnceGates(ctx, r, p.m)
	case apart:
		remedy := problem.Say("give up the writes here with %s", s.Towards(r.Mirror, r.To).With("--discard-local"))
		return []switchover.Gate{
			switchover.Never(wayBack, "both clusters take writes, because the source was switched with --source-lost", remedy),
		}
	case !follows:
		return no("the Lockstep at "+o.Address+" is "+a.State.State()+" by a switch of its own", "run the command there")
	case r.DiscardLocal:
		return no("a Lockstep keeps the source in step, so nothing needs to be discarded", "leave out --discard-local")
	}
	text := "the Lockstep at " + o.Address + " will keep the source in step"
	if back {
		if err := s.LeadsToPeer(ctx, r.Mirror); err != nil {
			return no(err.Error(), "change the configuration of every instance")
		}
		text = "the Lockstep at " + o.Address + " mirrors back; the lines below are its own, and call this cluster the source"
	}
	for i, g := range a.Gates {
		if g.Remedy != "" {
			a.Gates[i].Remedy = "at " + o.Address + ": " + g.Remedy
		}
	}
	return append([]switchover.Gate{{Name: wayBack, Level: switchover.OK, Text: text}}, a.Gates...)
}

func (o *peer) watch(a *attempt) problem.Text {
	switch {
	case a.to.is == epoch.SideSource:
		return o.alone.watch(a)
	case a.req.Lost:
		return problem.Say("When the source is back, start the Lockstep in front of it, which mirrors back and cuts what only the source has.")
	}
	return problem.Say("The Lockstep in front of the source refuses writes and mirrors back; %s says when it has caught up.",
		o.s.checkTowards(a.m.Mirror, a.req.To.Other()))
}
