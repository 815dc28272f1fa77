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

// Mirror describes one configured mirror for the code that switches its clients. It has the mirror's clusters, its settings, and the
// functions that check whether a switch would work.
type Mirror struct {
	Clusters
	SourceOptions []kgo.Opt     // used to create Clusters.Source when it is first needed
	SourceHasSASL bool          // Lockstep logs in at the source
	Bootstrap     []string      // the source's bootstrap addresses
	MonitorFor    time.Duration // how long the source is monitored after a failover
	DeleteAfter   time.Duration // how long the copy of a deleted topic is kept; 0 means until an operator decides
	BumpStep      int32         // how much a failover adds to the leader epochs that clients see
	// Peer is a second Lockstep installation that serves the source and takes part in this mirror's switches. It is nil if there is none.
	Peer       *Peer
	Waves      *waves.Selection // how the whole mirror is divided into waves, if this is one of the waves; may be nil
	ReportLoss LossReporter     // nil if zero_loss can't protect any topic
	// Gates examines whether clients can move from the source to the destination.
	Gates func(context.Context, Clusters) []Gate
	// RightsOnReturn checks whether users would gain a right by switching back to the source. It is used if no mirror copies from the
	// destination back to the source. It may be nil.
	RightsOnReturn func(context.Context, Clusters, []*ledger.Partition) Gate
	// TryLogins makes the fronts try their clients' logins at the destination.
	TryLogins func(context.Context) error
	// Coverage returns which of the source's topics no mirror copies. It sends no request to a cluster, and may be nil.
	Coverage func() verdict.Coverage
	// Unknowns lists what has not been verified about the clients, and could keep them from working on the destination. It sends no request
	// to a cluster, and may be nil.
	Unknowns func() []string
	// Gains returns warnings about the rights that users would gain on the destination. It sends no request to a cluster, and may be nil.
	Gains func() []problem.Problem
	// RetestLogins makes the instances test the logins that they perform on behalf of clients. It may be nil.
	RetestLogins func(context.Context) error
	// LoginResults reports on the clients that moved to the destination at the given time. It returns the clients that the destination has
	// refused, and the number of logins that the destination has neither accepted nor refused yet. It may be nil.
	LoginResults func(since time.Time) (refused []problem.Problem, awaited int)
}

// Clusters is the input of the checks before a mirror's switch. It has Kafka clients for the source and the destination, which use
// Lockstep's own logins. It also says which topics and groups the mirror selects.
type Clusters struct {
	Mirror              string
	Source, Destination *kgo.Client
	// Topic and Group report whether the mirror selects a topic or a group. Group is nil if the mirror copies no groups.
	Topic, Group func(name string) bool
	// TopicOfAnyWave reports whether the whole mirror, including all its waves, selects a topic.
	TopicOfAnyWave func(topic string) bool
	// Progress measures the mirror's progress in copying. [ClusterPart.SetMirrors] sets it.
	Progress func() verdict.Progress
	// Restarts reports whether a STOPPED partition will fail back without an operator's command. [ClusterPart.SetMirrors] sets it.
	Restarts func(*ledger.Partition) bool
	// CheckOtherTopics checks the source's topics that the switch doesn't move, to find records that would stay behind. The caller of
	// [Mirror].Gates sets it.
	CheckOtherTopics func(ctx context.Context, all kadm.TopicDetails) completeness.Result
	// Periodic means that this is a background check which no operator has requested. The gates may then reuse earlier results that are
	// costly to read.
	Periodic bool
}

// Client returns the Kafka client of the source or of the destination.
func (c *Clusters) Client(s epoch.Side) *kgo.Client {
	return [...]*kgo.Client{c.Source, c.Destination}[s]
}

// LossReporter is a function that reports which records a switch from a lost source has lost in the topics that zero_loss protects. It
// returns the report both as data and as text, and either may be empty. st is the switch's state while clients wait.
type LossReporter func(ctx context.Context, st epoch.Switch) (*zeroloss.Report, string)

// Peer has the address and login of a second Lockstep installation that takes part in a switch. The peer is the proxy of the mirror's
// source, and mirrors in the opposite direction.
//
// The peer decides nothing. This installation sends it each state of the switch. The peer stores the state in its own ledger, and the
// peer's instances act on it.
type Peer struct {
	Net                network.Net
	Address, TokenFile string
	Mirror             string // the name of the peer's own mirror
}

// Front is the interface through which a switch controls this instance's front listeners of one mirror. The listeners pass no requests on
// until the first call of Open.
type Front interface {
	// Open passes requests on to the given cluster, and moves the clients if they were on the other cluster. raise is added to the leader
	// epochs that clients see.
	Open(side epoch.Side, raise int32)
	// HoldTransactions makes new transactions wait until the next Open. It returns when no request that was passed on earlier can still
	// begin a transaction.
	HoldTransactions(ctx context.Context)
	// Fence makes the clients' requests wait. It returns nil when the brokers have handled all requests that the front has passed on.
	Fence(ctx context.Context) error
	// Holdup names a client whose unfinished writes delay Fence, or would delay it. The result is empty if there is no such client.
	Holdup() string
	// Drop closes the broker connections on which Fence has waited in vain for responses.
	Drop()
	// Clients returns figures on how the latest call of Fence has affected the clients, such as the longest wait and the number of moved
	// connections.
	Clients() ClientStats
	// Members returns the group members that this instance has observed in the clients' requests to the given cluster.
	Members(side epoch.Side) *seats.MemberTable
	// SetRules sets which requests to the source the front refuses. It doesn't block, and the rules may be nil.
	SetRules(*waves.Rules)
	// Settle waits until the source has handled certain writes in flight, and then returns nil. These are the writes that the front passed
	// on before the call, but would refuse now because of SetRules.
	Settle(ctx context.Context) error
}

// SetMirrors replaces the mirrors, and closes the source clients of the previous ones.
func (s *ClusterPart) SetMirrors(mirrors map[string]*Mirror) {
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

// Mirrors returns the configured mirrors by name. The caller must not change them. It must not use their Source clients either, because
// only [ClusterPart.Mirror] creates those, under a lock.
func (s *ClusterPart) Mirrors() map[string]*Mirror {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mirrors
}

// Mirror returns the named mirror, and creates the Kafka client of its source if necessary.
func (s *ClusterPart) Mirror(name string) (_ *Mirror, err error) {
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

// CheckSourceIsPeer returns an error unless this instance reaches the mirror's source through another Lockstep.
func (s *ClusterPart) CheckSourceIsPeer(ctx context.Context, mirror string) error {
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
