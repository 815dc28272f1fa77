package attempt

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// order is a request from the side that leads a switch to the other side, whose ledger stores copies of the switch's states. That other
// side is called the peer here.
type order struct {
	Mirror string `json:"mirror"`
	Leader string `json:"leader"` // the id of the sender's destination cluster
	// State is the sender's. Without it, the peer changes nothing and answers with its gates.
	State    *epoch.Switch `json:"state,omitempty"`
	By       string        `json:"by,omitempty"`
	Why      string        `json:"why,omitempty"`
	Arrive   bool          `json:"arrive,omitempty"` // clients are to move to the peer, which prepares its stops, arrives or awaits them
	Force    bool          `json:"force,omitempty"`
	Topics   []string      `json:"topics,omitempty"`   // with HELD: those that the sender has taken over
	Without  without       `json:"without,omitempty"`  // with Arrive
	Foretold []string      `json:"foretold,omitempty"` // likewise; the topics that were created again, as the gates have warned
	// Touched may come with Arrive behind the fence, if every instance on both sides has watched.
	Touched *ledger.Touched `json:"touched,omitempty"`
	// Instance may come with Arrive after the decision. Any other instance then answers at once.
	Instance string `json:"instance,omitempty"`
	// follow is set by whoever hands the order over. It returns the peer's next state, and whether that is news.
	follow func(own epoch.Switch) (epoch.Switch, bool)
}

type answer struct {
	Cluster  string            `json:"cluster,omitempty"` // the id of the peer's destination
	State    epoch.Switch      `json:"state"`
	Gates    []switchover.Gate `json:"gates,omitempty"`
	Arrived  arrived           `json:"arrived"`
	Steps    []switchover.Step `json:"steps,omitempty"`
	Watched  *watched          `json:"watched,omitempty"`
	Error    string            `json:"error,omitempty"`
	Commands problem.Commands  `json:"commands,omitempty"` // those that Error names
}

func (a *answer) failure() problem.Text { return problem.Text{Words: a.Error, Commands: a.Commands} }

// understood reports whether an order has a form that this release knows.
func (o *order) understood() bool {
	switch {
	case o.Leader == "":
		return false // Every order names its sender's cluster.
	case o.State == nil:
		return true // The sender only asks for the checks before a switch, so there is no state to misread.
	}

	// A newer release may send a side or a step that this one doesn't know, and could not make its fronts obey.
	return o.State.Side <= epoch.SideDestination && o.State.Step <= epoch.SwitchHeld
}

// follow takes an order.
func (s *leader) follow(ctx context.Context, o order) (a answer, _ error) {
	m, err := s.Mirror(o.Mirror)
	switch {
	case err != nil:
		return a, err
	case !s.View.Fresh():
		err = errors.New("it can't read its ledger")
	case !o.understood():
		err = errors.New("it does not know this state: run the same release on both sides")
	case o.State == nil:
		err = s.introduce(ctx, m, o, &a)
	default:
		err = s.obey(ctx, m, o, &a)
	}
	if err != nil {
		a.Error = a.Commands.Sprintf("%v", err)
	}
	a.State = s.State(o.Mirror).Switch
	return a, nil
}

func (s *leader) introduce(ctx context.Context, m *switchover.Mirror, o order, a *answer) (err error) {
	a.Cluster, err = clusterID(ctx, m.Destination)
	if err != nil {
		return fmt.Errorf("its cluster does not answer: %w", err)
	}
	switch source, err := clusterID(ctx, m.Source); {
	case err != nil:
		return fmt.Errorf("its mirror %s can't reach this cluster: %w", m.Mirror, err)
	case source != o.Leader:
		return fmt.Errorf("its mirror %s reads cluster %s instead of this one: give it a listener of this Lockstep that is no front",
			m.Mirror, source)
	}
	if g := s.instancesGate(m.Mirror, false); g.Level != switchover.OK {
		a.Gates = append(a.Gates, g)
	}
	if o.Arrive {
		a.Gates = append(a.Gates, s.gates(ctx, m)...)
	}
	return nil
}

// obey stores the sender's state in this ledger, and does this side's work for it. A state is settled while no switch is under way. Its
// Side says where the clients are, and each ledger calls its own cluster the destination. Its Leader is empty unless the state is a copy of
// the other ledger's.
func (s *leader) obey(ctx context.Context, m *switchover.Mirror, o order, a *answer) error {
	st, err := s.adopt(ctx, m, o)
	if err != nil {
		return err
	}

	leaderHasClients := o.State.Side == epoch.SideDestination && o.State.Settled()
	switch {
	case leaderHasClients && st.Leader == "" && st.Side == epoch.SideSource:
		// Both ledgers have the clients on the sender's cluster, but this one has not copied that from the sender. So the clients have left
		// in a failover, and the groups here still list their members, which must be removed.
		s.dismiss(ctx, m.Mirror)
		return nil
	case o.State.Settled():
		// The attempt has been decided or given up. Only the instance that has run the arrival can conclude it.
		if o.Arrive && (o.Instance == "" || o.Instance == s.ID) {
			a.Arrived = s.concludeFor(ctx, m, st)
		}
		return nil
	case st.Leader != o.Leader || st.LeaderSeq != o.State.Seq:
		return fmt.Errorf("it is %s and does not follow this attempt", st.State())
	case st.Step == epoch.SwitchHeld:
		return nil // HELD only has to be stored, because the fronts are fenced already.
	}

	s.While(ctx, m.Mirror, func(now ledger.Switch) bool { return now.Seq == st.Seq }, func(ctx context.Context) {
		err = s.acknowledged(ctx, m.Mirror, st)
		if err != nil || !o.Arrive || st.Side != epoch.SideSource {
			a.Watched = s.watchedAt(m.Mirror, st)
			return
		}

		// The clients are to come here. ARMED prepares the stops, and FENCED completes the copy.
		if st.Step == epoch.SwitchArmed {
			err = s.prepare(ctx, m, st, o.Without)
			if err == nil {
				s.surveyFor(ctx, m, st, o.Without)
			}
			return
		}

		final := s.finalEnds(m, m.Source, o.Without)
		if v := s.surveyed.Swap(nil); v != nil && v.mirror == m.Mirror && v.seq+1 == st.Seq {
			final.goOnFrom(v, o.Touched, s.View)
		}
		var done progress
		var got *arrival
		got, err = s.arrive(ctx, m, st, o, final, &done)
		a.Arrived = got.told(err)
		a.Steps = done.report.Steps
		s.following.Store(got)
	})
	return err
}

// adopt stores the leader's state if it is news, and returns the state that counts.
func (s *leader) adopt(ctx context.Context, m *switchover.Mirror, o order) (ledger.Switch, error) {
	for {
		st := s.State(m.Mirror)
		next, news := o.follow(st.Switch)
		if !news {
			return st, st.Err
		}
		if next.Step == epoch.SwitchHeld && next.Side == epoch.SideDestination {
			if err := s.leave(ctx, m, st.Seq, o.Topics); err != nil {
				return st, err
			}
		}
		err := s.Store(ctx, m.Mirror, ledger.Switch{Switch: next, By: o.By, AbortReason: o.Why})
		if err != nil && !errors.Is(err, ledger.ErrOvertaken) {
			return st, err
		}
	}
}

func clusterID(ctx context.Context, cl *kgo.Client) (string, error) {
	p, err := ask.Topics(ctx, cl)
	if err == nil && p.Cluster == "" {
		err = errors.New("it tells no cluster id")
	}
	return p.Cluster, err
}
