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

// followRequest passes a switch's state from one cluster's ledger to the other's. The sender is the instance that runs the switch. The
// receiver, called the follower, serves the other cluster. The follower stores a copy of the state, and does its own cluster's share of the
// switch.
type followRequest struct {
	Mirror string `json:"mirror"`
	Leader string `json:"leader"` // the id of the sender's destination cluster
	// State is the switch's state in the sender's ledger. If State is nil, the follower changes nothing, and responds with the results of
	// its gates.
	State *epoch.Switch `json:"state,omitempty"`
	By    string        `json:"by,omitempty"`
	Why   string        `json:"why,omitempty"`
	// ClientsIncoming is true if the clients move to the follower's cluster. The follower then has work in three states. In ARMED, it
	// stores failover commands for later. In FENCED, it completes the copy. In the final state, it waits until the partitions have failed
	// over.
	ClientsIncoming bool `json:"arrive,omitempty"`
	Force           bool `json:"force,omitempty"`
	// Topics is sent with the state HELD. It lists the topics whose records are all on the sender's cluster.
	Topics  []string          `json:"topics,omitempty"`
	Skipped skippedPartitions `json:"without,omitempty"` // sent with ClientsIncoming
	// WarnedRecreated is sent with ClientsIncoming. It lists the topics that were deleted and created again, and that the gates have
	// already warned of.
	WarnedRecreated []string `json:"foretold,omitempty"`
	// Touched lists the topics that clients have written to since the state ARMED. It may be sent with ClientsIncoming in the state FENCED,
	// if every instance of both clusters has tracked the writes.
	Touched *ledger.Touched `json:"touched,omitempty"`
	// Instance is the id of the instance that completed the copy, and so has the failover's final result. If the request reaches a
	// different instance, that instance responds at once without a result. The field may be sent with ClientsIncoming after the clients
	// have moved.
	Instance string `json:"instance,omitempty"`
	// nextState returns the state that the follower must store next, and whether that state is new. The caller of handleFollow sets this
	// field.
	nextState func(own epoch.Switch) (epoch.Switch, bool)
}

// followResponse is the response to a [followRequest], which passes a switch's state to the other cluster. It has the state that this
// cluster's ledger now holds, and the results of the requested checks or failover.
type followResponse struct {
	Cluster       string            `json:"cluster,omitempty"` // the id of the follower's destination cluster
	State         epoch.Switch      `json:"state"`
	Gates         []switchover.Gate `json:"gates,omitempty"`
	Failover      failoverResult    `json:"arrived"`
	Steps         []switchover.Step `json:"steps,omitempty"`
	TrackedWrites *trackedWrites    `json:"watched,omitempty"`
	Error         string            `json:"error,omitempty"`
	Commands      problem.Commands  `json:"commands,omitempty"` // the commands that Error mentions
}

func (a *followResponse) failure() problem.Text {
	return problem.Text{Words: a.Error, Commands: a.Commands}
}

// supported reports whether this release supports the form of the request.
func (o *followRequest) supported() bool {
	switch {
	case o.Leader == "":
		return false // A valid request always contains the id of the sender's cluster.
	case o.State == nil:
		return true // The sender only requests the checks before a switch, so there is no state that could be misread.
	}

	// A newer release may send a side or a step that this release doesn't know. This instance's fronts could not put such a state into
	// effect.
	return o.State.Side <= epoch.SideDestination && o.State.Step <= epoch.SwitchHeld
}

// handleFollow handles a request from a switch that runs on the other cluster's ledger. If the request has a switch state, handleFollow
// stores a copy and does this cluster's share of the switch. Otherwise it only runs this cluster's gates.
func (s *switchLeader) handleFollow(ctx context.Context, o followRequest) (a followResponse, _ error) {
	m, err := s.Mirror(o.Mirror)
	switch {
	case err != nil:
		return a, err
	case !s.View.Fresh():
		err = errors.New("it can't read its ledger")
	case !o.supported():
		err = errors.New("it does not know this state: run the same release on both sides")
	case o.State == nil:
		err = s.checkAsFollower(ctx, m, o, &a)
	default:
		err = s.followState(ctx, m, o, &a)
	}
	if err != nil {
		a.Error = a.Commands.Sprintf("%v", err)
	}
	a.State = s.State(o.Mirror).Switch
	return a, nil
}

func (s *switchLeader) checkAsFollower(ctx context.Context, m *switchover.Mirror, o followRequest, a *followResponse) (err error) {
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
	if o.ClientsIncoming {
		a.Gates = append(a.Gates, s.mirrorGates(ctx, m)...)
	}
	return nil
}

// followState takes a state of a switch that runs on the other cluster's ledger, and stores a copy in this ledger. Then it does what the
// state requires of this cluster, such as waiting for the instances' acknowledgements or completing the copy.
func (s *switchLeader) followState(ctx context.Context, m *switchover.Mirror, o followRequest, a *followResponse) error {
	st, err := s.copyLeaderState(ctx, m, o)
	if err != nil {
		return err
	}

	leaderHasClients := o.State.Side == epoch.SideDestination && o.State.Settled()
	switch {
	case leaderHasClients && st.Leader == "" && st.Side == epoch.SideSource:
		// Both ledgers show the clients on the other cluster. A planned switch would have copied that state into this ledger, but this
		// state is no copy (Leader is empty). So the clients have left in a failover, and must still be removed from the consumer groups on
		// this cluster.
		s.removeMovedMembers(ctx, m.Mirror)
		return nil
	case o.State.Settled():
		// The switch has moved the clients or been given up. If the clients have come to this cluster, the instance that completed the copy
		// now produces the failover's final result.
		if o.ClientsIncoming && (o.Instance == "" || o.Instance == s.ID) {
			a.Failover = s.concludeForPeer(ctx, m, st)
		}
		return nil
	case st.Leader != o.Leader || st.LeaderSeq != o.State.Seq:
		return fmt.Errorf("it is %s and does not follow this attempt", st.State())
	case st.Step == epoch.SwitchHeld:
		return nil // HELD only has to be stored, because the fronts already make requests wait.
	}

	s.While(ctx, m.Mirror, func(now ledger.Switch) bool { return now.Seq == st.Seq }, func(ctx context.Context) {
		err = s.awaitAcks(ctx, m.Mirror, st)
		if err != nil || !o.ClientsIncoming || st.Side != epoch.SideSource {
			a.TrackedWrites = s.readTrackedWrites(m.Mirror, st)
			return
		}

		// The clients move to this cluster. In the state ARMED, store the failover commands in advance. In the state FENCED, complete the
		// copy.
		if st.Step == epoch.SwitchArmed {
			err = s.prepareFailovers(ctx, m, st, o.Skipped)
			if err == nil {
				s.readPreFenceForPeer(ctx, m, st, o.Skipped)
			}
			return
		}

		final := s.newEndsReader(m, m.Source, o.Skipped)
		if v := s.peerPreFence.Swap(nil); v != nil && v.mirror == m.Mirror && v.seq+1 == st.Seq {
			final.reusePreFence(v, o.Touched, s.View)
		}
		var done attemptProgress
		var got *switchFailover
		got, err = s.completeCopy(ctx, m, st, o, final, &done)
		a.Failover = got.result(err)
		a.Steps = done.report.Steps
		s.peerFailover.Store(got)
	})
	return err
}

// copyLeaderState copies the switch state in the request o into this cluster's ledger, if the state is new. It returns the state that this
// ledger has afterwards.
func (s *switchLeader) copyLeaderState(ctx context.Context, m *switchover.Mirror, o followRequest) (ledger.Switch, error) {
	for {
		st := s.State(m.Mirror)
		next, news := o.nextState(st.Switch)
		if !news {
			return st, st.Err
		}
		if next.Step == epoch.SwitchHeld && next.Side == epoch.SideDestination {
			if err := s.prepareFailback(ctx, m, st.Seq, o.Topics); err != nil {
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
