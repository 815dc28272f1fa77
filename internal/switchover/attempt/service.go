package attempt

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/bypass"
	"github.com/lockstep-kafka/lockstep/internal/switchover/front"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/waves/routing"
)

// Service runs the switches that are requested at this instance, and provides their admin API, checks and metrics. It is safe for
// concurrent use.
type Service struct {
	*switchover.ClusterPair
	Fronts *front.Service
	// leaders holds, for each cluster, the switchLeader that runs the switches to that cluster. If only one cluster has a ledger, both
	// elements are the same.
	leaders [2]*switchLeader
	// peerRoutes are the admin API's endpoints through which a separate Lockstep installation sends the states of its switches.
	peerRoutes admin.Routes
}

// switchLeader is the part of an instance that handles switches for one cluster's ledger. Each switch stores its states in one ledger
// first, and the switchLeader of that ledger checks and runs the switch. The other cluster's switchLeader assists: it stores copies of the
// states, and does its own cluster's share of the work.
type switchLeader struct {
	*routing.Service
	leaders *[2]*switchLeader
	fronts  *front.Service
	// otherCluster returns the object through which a switch of the given mirror reaches the other cluster. The mirror may be nil, but the
	// result then can't send requests to a separate installation ([peer]).
	otherCluster func(*switchover.Mirror) otherCluster
	attempts     chan *attempt // attempts passes new attempts to the method lead, which runs each in a goroutine.
	// counter uses this cluster's ledger to count the records that the instances have forwarded for clients. It is nil if the records are
	// not counted.
	counter *bypass.Counter

	mu             sync.Mutex
	newestAttempts map[string]*attempt // the newest attempt that this instance has begun, by mirror
	checks         map[string]cachedCheck
	bypassWatches  map[string]*bypassWatch // by mirror
	// unlisted caches, by mirror, the source's topics that Lockstep's user may not describe. A mirror's waves share its entry.
	unlisted map[string]unlistedTopics
	// peerFailover holds the data of the newest failover that this instance has run for a switch on the other cluster's ledger. The data is
	// kept until that switch has ended and requests the failover's final result.
	peerFailover atomic.Pointer[switchFailover]
	// peerPreFence holds the log ends that were read before the state FENCED, for the next peerFailover.
	peerPreFence atomic.Pointer[preFenceEnds]
}

// request is an operator's request for a switch or for a check, after the admin API's flags have been validated and translated.
type request struct {
	switchover.Move
	allClients      bool // the request specifies no mirror, so it applies to all clients
	triggeredByWave bool // the switch of another wave, with --lost, has made this request
	periodic        bool // the request is a periodic check; see [switchover.Clusters]
	// claim holds the values that a mirror and all its waves share in a switch with --lost. It is set only with two sites.
	claim sharedClaim
}

// New returns a Service, which does nothing until Run is called. New is the only place that distinguishes the three kinds of installation:
//
//   - With two sites, every instance serves the ledgers of both clusters.
//   - With a peer, a separate Lockstep installation serves the source's ledger.
//   - With a read-only source, only the destination has a ledger.
func New(halves [2]*routing.Service, o front.Options) *Service {
	s := &Service{ClusterPair: halves[sites.Second].ClusterPair}
	lead := func(h *routing.Service) *switchLeader {
		l := &switchLeader{
			Service:        h,
			leaders:        &s.leaders,
			fronts:         s.Fronts,
			attempts:       make(chan *attempt),
			newestAttempts: map[string]*attempt{},
			checks:         map[string]cachedCheck{},
			bypassWatches:  map[string]*bypassWatch{},
			unlisted:       map[string]unlistedTopics{},
		}
		if o.Passed != nil {
			l.counter = bypass.NewCounter(h.ClusterPart, o.Passed)
		}
		return l
	}
	if halves[sites.First] != nil {
		s.Fronts = front.WithTwoLedgers(halves, o)
		s.leaders = [2]*switchLeader{lead(halves[sites.First]), lead(halves[sites.Second])}
		for _, l := range s.leaders {
			l.otherCluster = func(*switchover.Mirror) otherCluster { return otherSite{s: l, other: l.frontsLeader()} }
		}
		return s
	}
	s.Fronts = front.WithOneLedger(halves, o)
	l := lead(halves[sites.Second])
	l.otherCluster = func(m *switchover.Mirror) otherCluster {
		if m == nil || m.Peer == nil {
			return readOnlySource{singleLedger{s: l}}
		}
		return &peer{singleLedger: singleLedger{s: l}, Peer: m.Peer}
	}
	s.peerRoutes = admin.Routes{"POST " + switchover.PathFollow: admin.Action(l.servePeer)}
	s.leaders = [2]*switchLeader{l, l}
	return s
}

// frontsLeader returns the switchLeader for the ledger that the fronts obey while s runs a planned switch. Fronts obey the ledger of the
// cluster that their clients use. So with two sites, the result belongs to the cluster that the clients leave. With a single ledger, the
// result is s.
func (s *switchLeader) frontsLeader() *switchLeader { return s.leaders[s.Cluster.Other()] }

// Run runs all background work for switches until ctx ends. It may be called before the ledgers are ready.
func (s *Service) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for h := range s.Ledgers {
		wg.Go(func() { s.leaders[h.Cluster].Run(ctx) })
		wg.Go(func() { s.leaders[h.Cluster].lead(ctx) })
	}
	s.Fronts.Run(ctx)
}

func (s *switchLeader) lead(ctx context.Context) {
	if !s.AwaitLedger(ctx) {
		return
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.expediteFailovers(ctx) })
	wg.Go(func() { s.sweepSeats(ctx) })
	if s.frontsLeader() != s { // only an installation with two sites creates seats
		wg.Go(func() { s.keepTimeouts(ctx) })
	}
	if s.counter != nil {
		wg.Go(func() { s.counter.Serve(ctx) })
	}
	inherited := map[string]int64{}
	kept := map[string]bool{}
	for _, mirror := range s.View.SwitchedMirrors() {
		inherited[mirror] = s.State(mirror).Seq
	}
	for {
		changed := s.View.SwitchChanged()
		arranged := s.LayoutChanged()
		for _, mirror := range s.SwitchesJoined() {
			if !kept[mirror] {
				kept[mirror] = true
				wg.Go(func() { s.runUpkeep(ctx, mirror, inherited[mirror]) })
				wg.Go(func() { s.checkPeriodically(ctx, mirror) })
			}
		}
		select {
		case <-arranged:
		case <-changed:
		case a := <-s.attempts:
			wg.Go(func() { a.run(ctx) })
		case <-ctx.Done():
			return
		}
	}
}
