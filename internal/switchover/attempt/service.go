// Package attempt takes a switch through its states, on the instance that took the command.
//
//   - routes.go takes the requests. check.go says whether a switch would work, with instances.go and package gates. undone.go
//     names what a way back without a peer would undo, and status.go keeps the newest check.
//   - attempt.go goes through the states. acks.go waits for the instances, and watch.go reads the clusters before the fence.
//   - arrive.go makes the cluster that clients go to complete, and prepare.go lets its stops follow the decision. quiet.go leaves
//     out the topics that nobody has touched. leave.go checks the cluster that they leave.
//   - compare.go and evidence.go hold all topics of that cluster against their copies, and describe.go tells the result.
//   - producers.go and transactions.go carry the transactional producers over, and escort.go what the clients read of other mirrors.
//   - members.go has the members of groups move along, and members_check.go names the groups whose members can't.
//   - peer.go has the other cluster's ledger follow, over HTTP or in this process. sites.go has what else differs at two sites.
//   - upkeep.go runs on every instance. It finishes what a dead one has left, and starts the mirror on the side that clients have left.
package attempt

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/internal/sites"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/front"
	"github.com/lockstep-kafka/lockstep/internal/switchover/wave"
)

// Service runs this instance's attempts. It is safe for concurrent use.
type Service struct {
	*switchover.Pair
	leaders [2]*leader
}

// leader is a half that leads attempts in its ledger, and follows those of a peer.
type leader struct {
	*wave.Service
	other    *leader // nil unless the installation is at two sites
	fronts   *front.Service
	attempts chan *attempt // to run, which owns their goroutines

	mu     sync.Mutex
	driven map[string]*attempt // the newest attempt that this instance has begun, by mirror
	checks map[string]checked
	// following is the newest arrival that a peer has ordered, until the peer has decided.
	following atomic.Pointer[arrival]
	surveyed  atomic.Pointer[survey] // for the next such arrival
}

// request is a request as a leader takes it.
type request struct {
	switchover.Request
	unnamed bool  // it names no mirror, so it means all clients
	along   bool  // the switch of another wave takes this one along
	regular bool  // see [switchover.Clusters]
	joint   joint // at two sites
}

// New returns a service, which does nothing until Run.
func New(halves [2]*wave.Service, fronts *front.Service) *Service {
	s := &Service{Pair: fronts.Pair}
	for c, h := range halves {
		if h != nil {
			s.leaders[c] = &leader{Service: h, fronts: fronts, attempts: make(chan *attempt), driven: map[string]*attempt{}, checks: map[string]checked{}}
		}
	}
	if s.Paired() {
		s.leaders[0].other, s.leaders[1].other = s.leaders[1], s.leaders[0]
	}
	return s
}

// Run runs all parts of the switch until ctx ends. It needs no ledger to be ready.
func (s *Service) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, l := range s.leaders {
		if l != nil {
			wg.Go(func() { l.Run(ctx) })
			wg.Go(func() { l.lead(ctx) })
		}
	}
	s.leaders[sites.Second].fronts.Run(ctx)
}

func (s *leader) lead(ctx context.Context) {
	if !s.Await(ctx) {
		return
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.serveWanted(ctx) })
	wg.Go(func() { s.keepSeatsTidy(ctx) })
	inherited, kept := map[string]int64{}, map[string]bool{}
	for _, mirror := range s.View.Switched() {
		inherited[mirror] = s.State(mirror).Seq
	}
	for {
		changed, arranged := s.View.SwitchChanged(), s.Arranged()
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
