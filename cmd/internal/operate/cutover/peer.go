package cutover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/operate/admin"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Peer is the Lockstep in front of a mirror's source, which mirrors in the opposite direction. It decides nothing: it
// stores each state that it is told in its own ledger, and its instances act on that.
type Peer struct {
	Net                network.Net
	Address, TokenFile string
	Mirror             string // its name for its mirror

	half   *Service // not nil: the peer is this half of the same process
	leader string   // the id of this Lockstep's destination, in an attempt's copy
}

// order is a request to a peer.
type order struct {
	Mirror string `json:"mirror"`
	Leader string `json:"leader"` // the id of the sender's destination cluster
	// State is the sender's. Without it, the peer changes nothing and answers with its gates.
	State   *epoch.Switch `json:"state,omitempty"`
	By      string        `json:"by,omitempty"`
	Why     string        `json:"why,omitempty"`
	Arrive  bool          `json:"arrive,omitempty"` // clients are to move to the peer
	Force   bool          `json:"force,omitempty"`
	Topics  []string      `json:"topics,omitempty"`  // with HELD: those that the sender has taken over
	Without without       `json:"without,omitempty"` // with Arrive
}

type answer struct {
	Cluster string       `json:"cluster,omitempty"` // the id of the peer's destination
	State   epoch.Switch `json:"state"`
	Gates   []Gate       `json:"gates,omitempty"`
	Arrived arrived      `json:"arrived"`
	Steps   []Step       `json:"steps,omitempty"`
	Error   string       `json:"error,omitempty"`
}

func (p *Peer) ask(ctx context.Context, m *Mirror, o order) (a answer, err error) {
	o.Mirror = p.Mirror
	if p.half != nil {
		var name string
		o.Leader, name = p.half.names()
		if a, err = p.half.follow(ctx, o); err == nil && a.Error != "" {
			err = fmt.Errorf("cluster %s: %s", name, a.Error)
		}
		return a, err
	}
	if p.leader != "" {
		o.Leader = p.leader
	} else if o.Leader, err = clusterID(ctx, m.Destination); err != nil {
		return a, fmt.Errorf("the destination does not answer: %w", err)
	}
	client, err := admin.NewClient(p.Net, p.Address, p.TokenFile) // reads the token again, which may have been replaced
	if err == nil {
		err = client.Post(ctx, PathFollow, o, &a)
	}
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return a, fmt.Errorf("the Lockstep at %s did not finish in time: look at `lockstep status` there", p.Address)
	case errors.Is(err, admin.ErrUnreachable):
		return a, fmt.Errorf("no Lockstep answers at %s (source_admin)", p.Address)
	case err != nil:
		return a, fmt.Errorf("the Lockstep at %s: %w", p.Address, err)
	case a.Error != "":
		return a, fmt.Errorf("the Lockstep at %s: %s", p.Address, a.Error)
	}
	return a, nil
}

// forAttempt returns a peer whose orders need no question to the destination, for which clients would wait. p may be nil.
func (p *Peer) forAttempt(ctx context.Context, m *Mirror) *Peer {
	if p == nil || p.half != nil {
		return p
	}
	known := *p
	known.leader, _ = clusterID(ctx, m.Destination) // without an answer, each order asks again
	return &known
}

// follow is the peer's side of ask.
func (s *Service) follow(ctx context.Context, o order) (a answer, _ error) {
	m, err := s.mirror(o.Mirror)
	switch {
	case err != nil:
		return a, err
	case !s.o.View.Fresh():
		err = errors.New("it can't read its ledger")
	case o.Leader == "" || o.State != nil && (o.State.Side > epoch.SideDestination || o.State.Step > epoch.SwitchHeld):
		err = errors.New("it does not know this state: run the same release on both sides")
	case o.State == nil:
		err = s.introduce(ctx, m, o, &a)
	default:
		err = s.obey(ctx, m, o, &a)
	}
	if err != nil {
		a.Error = err.Error()
	}
	a.State = s.o.View.Switch(o.Mirror).Switch
	return a, nil
}

func (s *Service) introduce(ctx context.Context, m *Mirror, o order, a *answer) (err error) {
	if a.Cluster, err = clusterID(ctx, m.Destination); err != nil {
		return fmt.Errorf("its cluster does not answer: %w", err)
	}
	switch source, err := clusterID(ctx, m.Source); {
	case err != nil:
		return fmt.Errorf("its mirror %s can't reach this cluster: %w", m.Mirror, err)
	case source != o.Leader:
		return fmt.Errorf("its mirror %s reads cluster %s instead of this one: give it a listener of this Lockstep that is no front", m.Mirror, source)
	}
	if g := s.instancesGate(m.Mirror, false); g.Level != OK {
		a.Gates = append(a.Gates, g)
	}
	if o.Arrive {
		a.Gates = append(a.Gates, m.Gates(ctx, m.Clusters)...)
	}
	return nil
}

func (s *Service) obey(ctx context.Context, m *Mirror, o order, a *answer) error {
	st, err := s.adopt(ctx, m, o)
	switch {
	case err != nil || o.State.Settled():
		return err
	case st.Leader != o.Leader || st.LeaderSeq != o.State.Seq:
		return fmt.Errorf("it is %s and does not follow this attempt", st.State())
	case st.Step == epoch.SwitchHeld:
		return nil
	}
	s.while(ctx, m.Mirror, func(now ledger.Switch) bool { return now.Seq == st.Seq }, func(ctx context.Context) {
		if err = s.acknowledged(ctx, m.Mirror, st); err != nil || !o.Arrive || st.Step != epoch.SwitchFenced || st.Side != epoch.SideSource {
			return
		}
		a.Arrived, err = s.arrive(ctx, m, st, o.Force, s.finalEnds(m, m.Source, o.Without), func(name string, f func() error) error {
			began := time.Now()
			err := f()
			if err == nil {
				a.Steps = append(a.Steps, Step{name, time.Since(began).Milliseconds()})
			}
			return err
		})
	})
	return err
}

// adopt stores the leader's state if it is news, and returns the state that counts.
func (s *Service) adopt(ctx context.Context, m *Mirror, o order) (ledger.Switch, error) {
	for {
		st := s.o.View.Switch(m.Mirror)
		next, news := s.follows(st, o)
		if !news {
			return st, st.Err
		}
		if next.Step == epoch.SwitchHeld && next.Side == epoch.SideDestination {
			if err := s.leave(ctx, m, st.Seq, o.Topics); err != nil {
				return st, err
			}
		}
		if err := s.propose(ctx, m.Mirror, ledger.Switch{Switch: next, By: o.By, Why: o.Why}); err != nil && !errors.Is(err, ledger.ErrOvertaken) {
			return st, err
		}
	}
}

// leadsToPeer fails unless this instance reaches the mirror's source through a Lockstep.
func (s *Service) leadsToPeer(ctx context.Context, mirror string) error {
	m, err := s.mirror(mirror)
	if err != nil {
		return err
	}
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName, req.ClientSoftwareVersion = "lockstep", "1"
	resp, err := req.RequestWith(ctx, m.Source)
	if err != nil {
		return fmt.Errorf("the source does not answer: %w", err)
	}
	if !slices.ContainsFunc(resp.SupportedFeatures, func(f kmsg.ApiVersionsResponseSupportedFeature) bool { return f.Name == protocol.FeatureName }) {
		return errors.New("source.bootstrap leads to the source's brokers, which hold a mirror now: set it to the Lockstep in front of them")
	}
	return nil
}

func clusterID(ctx context.Context, cl *kgo.Client) (string, error) {
	p, err := ask.Topics(ctx, cl)
	if err == nil && p.Cluster == "" {
		err = errors.New("it tells no cluster id")
	}
	return p.Cluster, err
}
