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

// Service runs this instance's attempts. It is safe for concurrent use.
type Service struct {
	*switchover.Pair
	Fronts *front.Service
	// leaders has the half that leads the attempts towards each cluster: that cluster's own, or the only one that there is.
	leaders [2]*leader
	peers   admin.Routes // what a Lockstep in front of the other cluster may call
}

// leader is a half that leads attempts in its ledger, and follows those of the other side.
type leader struct {
	*routing.Service
	leaders   *[2]*leader
	fronts    *front.Service
	otherSide func(*switchover.Mirror) otherSide // without a mirror, it knows of no peer
	attempts  chan *attempt                      // to run, which owns their goroutines
	counter   *bypass.Counter                    // of this half's ledger; nil if nothing counts the clients' records

	mu       sync.Mutex
	driven   map[string]*attempt // the newest attempt that this instance has begun, by mirror
	checks   map[string]checked
	lookouts map[string]*lookout     // by mirror
	hidden   map[string]hiddenTopics // by whole mirror
	// following is the newest arrival that a peer has ordered, until the peer has decided.
	following atomic.Pointer[arrival]
	surveyed  atomic.Pointer[survey] // for the next such arrival
}

// request is a request as a leader takes it.
type request struct {
	switchover.Move
	unnamed bool  // it names no mirror, so it means all clients
	along   bool  // the switch of another wave takes this one along
	regular bool  // see [switchover.Clusters]
	joint   joint // at two sites
}

// New returns a service, which does nothing until Run. It is the one place that asks which shape the installation has.
func New(halves [2]*routing.Service, o front.Options) *Service {
	s := &Service{Pair: halves[sites.Second].Pair}
	lead := func(h *routing.Service) *leader {
		l := &leader{
			Service: h, leaders: &s.leaders, fronts: s.Fronts, attempts: make(chan *attempt),
			driven: map[string]*attempt{}, checks: map[string]checked{}, lookouts: map[string]*lookout{}, hidden: map[string]hiddenTopics{},
		}
		if o.Passed != nil {
			l.counter = bypass.NewCounter(h.Half, o.Passed)
		}
		return l
	}
	if halves[sites.First] != nil {
		s.Fronts = front.WithTwoLedgers(halves, o)
		s.leaders = [2]*leader{lead(halves[sites.First]), lead(halves[sites.Second])}
		for _, l := range s.leaders {
			l.otherSide = func(*switchover.Mirror) otherSide { return otherHalf{s: l, other: l.obeyed()} }
		}
		return s
	}
	s.Fronts = front.WithOneLedger(halves, o)
	l := lead(halves[sites.Second])
	l.otherSide = func(m *switchover.Mirror) otherSide {
		if m == nil || m.Peer == nil {
			return absent{alone{s: l}}
		}
		return &peer{alone: alone{s: l}, Peer: m.Peer}
	}
	s.peers = admin.Routes{"POST " + switchover.PathFollow: admin.Action(l.orderedByPeer)}
	s.leaders = [2]*leader{l, l}
	return s
}

// obeyed returns the half whose ledger the fronts obey during this one's planned attempts. It leads the opposite way.
func (s *leader) obeyed() *leader { return s.leaders[s.Cluster.Other()] }

// Run runs all parts of the switch until ctx ends. It needs no ledger to be ready.
func (s *Service) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for h := range s.Ledgers {
		wg.Go(func() { s.leaders[h.Cluster].Run(ctx) })
		wg.Go(func() { s.leaders[h.Cluster].lead(ctx) })
	}
	s.Fronts.Run(ctx)
}

func (s *leader) lead(ctx context.Context) {
	if !s.Await(ctx) {
		return
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.serveWanted(ctx) })
	wg.Go(func() { s.keepSeatsTidy(ctx) })
	if s.obeyed() != s { // only an installation at two sites makes seats
		wg.Go(func() { s.keepTimeouts(ctx) })
	}
	if s.counter != nil {
		wg.Go(func() { s.counter.Answer(ctx) })
	}
	inherited := map[string]int64{}
	kept := map[string]bool{}
	for _, mirror := range s.View.SwitchedMirrors() {
		inherited[mirror] = s.State(mirror).Seq
	}
	for {
		changed := s.View.SwitchChanged()
		arranged := s.Arranged()
		for _, mirror := range s.Joined() {
			if !kept[mirror] {
				kept[mirror] = true
				wg.Go(func() { s.upkeep(ctx, mirror, inherited[mirror]) })
				wg.Go(func() { s.keepChecked(ctx, mirror) })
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
