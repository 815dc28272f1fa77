package routing

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// Options are what the second half needs for the waves. Uses and Split may be nil without fronts.
type Options struct {
	Fronts map[string]switchover.Front // by mirror
	// Split puts a selection into effect on its mirror's front, and returns the fronts of the waves.
	Split func(*waves.Selection) map[string]switchover.Front
	// Uses is where the fronts note what their clients do.
	Uses *waves.Table
	// Adopted is what the mirrors' selections go by. The service keeps it as the ledger has it. It may be nil.
	Adopted *waves.Adoptions
}

// Service keeps the mirrors of one source apart, for one half. At two sites, waves move from the first cluster to the second, and
// go back in reverse order. So the second half has their fronts' rules, and its ledger has what the fronts have seen.
type Service struct {
	*switchover.ClusterPart
	o      Options
	halves *[2]*Service

	ruling   sync.Mutex // orders the changes of the fronts' rules
	layout   atomic.Pointer[layout]
	watching atomic.Bool
	told     atomic.Pointer[told]

	mu       sync.Mutex
	asleep   map[string]sleepers
	outcomes map[outcome]time.Time
}

// New returns a service for each half that the pair has. They do nothing until Run.
func New(p *switchover.ClusterPair, o Options) [2]*Service {
	var halves [2]*Service
	for h := range p.Ledgers {
		s := &Service{ClusterPart: h, halves: &halves, asleep: map[string]sleepers{}, outcomes: map[outcome]time.Time{}}
		if h.Cluster == sites.Second {
			s.o = o
		}
		s.layout.Store(&layout{fronts: s.o.Fronts, replaced: make(chan struct{})})
		halves[h.Cluster] = s
	}
	return halves
}

// Forward returns the half whose cluster the waves move to.
func (s *Service) Forward() *Service { return s.halves[sites.Second] }

// SetMirrors replaces the half's mirrors, and puts their waves into effect.
func (s *Service) SetMirrors(mirrors map[string]*switchover.Mirror) {
	s.ClusterPart.SetMirrors(mirrors)
	s.ruling.Lock()
	defer s.ruling.Unlock()
	s.arrange()
}

// Run keeps the fronts' rules and the notes about their clients current until ctx ends.
func (s *Service) Run(ctx context.Context) {
	if s.AwaitLedger(ctx) {
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { s.keepRules(ctx) })
		(&watcher{s: s}).run(ctx)
	}
}

// Way names the clusters of a half, and is empty unless the configuration names them.
func (s *Service) Way() sites.Direction {
	w := sites.Direction{From: s.Names[s.Cluster.Other()], To: s.Names[s.Cluster]}
	if len(s.Selection(s.Whole).Waves()) > 0 {
		w.Whole = s.Whole
	}
	return w
}

// Towards suggests the planned switch of a mirror or a wave to a cluster.
func (s *Service) Towards(mirror string, to sites.Cluster) problem.Command {
	if mirror == s.Whole && len(s.WavesLeft(switchover.Move{Mirror: mirror, To: to})) == 0 {
		return problem.Run("switch --to", s.Name(to))
	}
	return switchover.Command(mirror, "--to", s.Name(to))
}
