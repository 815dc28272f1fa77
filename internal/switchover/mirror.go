package switchover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover/completeness"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// Mirror is a mirror of this instance's configuration.
type Mirror struct {
	Clusters
	SourceOptions []kgo.Opt        // from which the service makes Clusters.Source when it first needs it
	Bootstrap     []string         // of the source
	Watch         time.Duration    // how long the source is watched after a stop
	DeleteAfter   time.Duration    // how long the copy of a deleted topic is kept; 0 is until an operator decides
	BumpStep      int32            // of the mirror
	Peer          *Peer            // nil if no Lockstep in front of the source takes part
	Waves         *waves.Selection // of the whole mirror, if this is one of its waves; it may be nil
	Judge         Judge            // nil if no topic can be protected
	// Gates examines whether clients can move from the source to the destination.
	Gates func(context.Context, Clusters) []Gate
	// RightsOnReturn examines whether users would gain a right by a way back that no mirror has prepared. It may be nil.
	RightsOnReturn func(context.Context, Clusters, []*ledger.Partition) Gate
	// TryLogins has the fronts try their clients' logins at the destination.
	TryLogins func(context.Context) error
	// Coverage says which of the source's topics nothing copies, without asking a cluster. It may be nil.
	Coverage func() verdict.Coverage
	// Unknowns returns what could stop the clients at the destination, without asking a cluster. It may be nil.
	Unknowns func() []string
	// Gains returns warnings about the rights that users would gain at the destination, without asking a cluster. It may be nil.
	Gains func() []problem.Problem
	// RenewProofs has the instances try the logins that they make for clients. It may be nil.
	RenewProofs func(context.Context) error
	// Arrival returns the [Report]'s Refused and Awaited for clients that have moved to the destination. It may be nil.
	Arrival func(since time.Time) (refused []problem.Problem, awaited int)
}

// Clusters gives access to a mirror's two clusters, with Lockstep's own logins.
type Clusters struct {
	Mirror              string
	Source, Destination *kgo.Client
	// Topic and Group report whether the mirror selects a name. Group is nil if the mirror leaves groups alone.
	Topic, Group func(name string) bool
	// Whole is Topic for the mirror together with its waves.
	Whole func(topic string) bool
	// Progress measures how the mirror gets on. [Half.SetMirrors] sets it.
	Progress func() verdict.Progress
	// Restarts reports whether a STOPPED partition starts again by itself. [Half.SetMirrors] sets it too.
	Restarts func(*ledger.Partition) bool
	// Others judges those of the source's topics that the switch doesn't move. Whoever calls [Mirror].Gates sets it.
	Others func(ctx context.Context, all kadm.TopicDetails) completeness.Result
	// Regular says that nobody has asked for this check, so the gates may reuse what is costly to read.
	Regular bool
}

// Client returns that of one side.
func (c *Clusters) Client(s epoch.Side) *kgo.Client {
	return [...]*kgo.Client{c.Source, c.Destination}[s]
}

// Judge says what a failover has lost of protected topics, also in words. st is its state behind the fence. Either result may be empty.
type Judge func(ctx context.Context, st epoch.Switch) (*zeroloss.Report, string)

// Peer is the Lockstep in front of a mirror's source, which mirrors in the opposite direction. It decides nothing: it
// stores each state that it is told in its own ledger, and its instances act on that.
type Peer struct {
	Net                network.Net
	Address, TokenFile string
	Mirror             string // its name for its mirror
}

// Front stands for this instance's front listeners of one mirror. They start shut.
type Front interface {
	// Open passes requests on to a side, and moves the clients if they were on the other one.
	Open(side epoch.Side, raise int32)
	// HoldTransactions lets no transaction begin until the next Open. It returns when none that passed earlier still can.
	HoldTransactions(ctx context.Context)
	// Fence shuts the front. It returns nil when the brokers have handled all that was passed on.
	Fence(ctx context.Context) error
	// Holdup names a client whose writes a fence would have to wait for, or is waiting for. It is empty if there is none.
	Holdup() string
	// Drop closes the connections to brokers that have not answered a fence.
	Drop()
	// Clients says what clients have seen since the last fence began.
	Clients() Clients
	// Members has the members of groups that the instance has heard on a side.
	Members(side epoch.Side) *seats.Roll
	// SetRules says what the front refuses on the source. It doesn't block, and the rules may be nil.
	SetRules(*waves.Rules)
	// Settle returns nil when the source has handled the writes that passed before the call, and may touch what the rules close.
	Settle(ctx context.Context) error
}

// SetMirrors replaces the mirrors, and closes the source clients of the previous ones.
func (s *Half) SetMirrors(mirrors map[string]*Mirror) {
	for name, m := range mirrors {
		m.Restarts = func(p *ledger.Partition) bool { return s.View.Role(p).Restarts() }
		m.Progress = func() verdict.Progress { return s.Progress(name) }
	}
	s.mu.Lock()
	old := s.mirrors
	s.mirrors = mirrors
	s.mu.Unlock()
	for _, m := range old {
		if m.Source != nil {
			m.Source.Close()
		}
	}
}

// Mirrors returns those of the configuration by name. The caller must neither change them nor use their Source.
func (s *Half) Mirrors() map[string]*Mirror {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mirrors
}

// Mirror returns one, with a client of its source.
func (s *Half) Mirror(name string) (_ *Mirror, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m := s.mirrors[name]; m != nil {
		if m.Source == nil {
			m.Source, err = kgo.NewClient(m.SourceOptions...)
		}
		return m, err
	}
	return nil, control.Error{
		Kind:  control.NotFound,
		Cause: fmt.Sprintf("this instance has no mirror %q", name),
	}.Advise("%s names the mirrors", problem.Run("list"))
}

// LeadsToPeer fails unless this instance reaches the mirror's source through a Lockstep.
func (s *Half) LeadsToPeer(ctx context.Context, mirror string) error {
	m, err := s.Mirror(mirror)
	if err != nil {
		return err
	}
	resp, err := ask.Versions().RequestWith(ctx, m.Source)
	if err != nil {
		return fmt.Errorf("the source does not answer: %w", err)
	}
	isLockstep := func(f kmsg.ApiVersionsResponseSupportedFeature) bool { return f.Name == protocol.FeatureName }
	if !slices.ContainsFunc(resp.SupportedFeatures, isLockstep) {
		return errors.New("source.bootstrap leads to the source's brokers, which hold a mirror now: set it to the Lockstep in front of them")
	}
	return nil
}
