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

// Options connects the routing [Service] to this instance's fronts. An instance has a Service for each cluster with a ledger, and only the
// Service of the cluster that the waves move to uses the options. Uses and Split may be nil if the instance has no fronts.
type Options struct {
	Fronts map[string]switchover.Front // by mirror
	// Split applies the waves' definitions to their mirror's front, and returns a front for each wave.
	Split func(*waves.Selection) map[string]switchover.Front
	// Uses is the table in which the fronts store which topics and groups their clients use.
	Uses *waves.Table
	// Adopted has the topics that belong to a wave because the wave's clients created them. The Service updates Adopted from the ledger.
	// Each mirror's [waves.Selection] reads Adopted when it assigns a topic to a wave. Adopted may be nil.
	Adopted *waves.Adoptions
}

// Service lets the mirrors and waves of one source be switched separately. It tells the fronts which topics and groups to refuse, shares
// what the clients use, and checks the order of switches. An instance has one Service for each cluster that has a ledger.
//
// With two sites, waves move from the first cluster to the second, and move back in reverse order. So the second cluster's Service sets the
// fronts' rules, and the second cluster's ledger stores the fronts' observations.
type Service struct {
	*switchover.ClusterPart
	o         Options
	byCluster *[2]*Service

	rulesMu   sync.Mutex // serialises changes to the fronts' rules
	layout    atomic.Pointer[frontLayout]
	tracking  atomic.Bool
	published atomic.Pointer[publishedUses]

	mu          sync.Mutex
	groupTopics map[string]groupTopics
	claimCache  map[claimCacheKey]time.Time
}

// New returns a Service for each of p's clusters that has a ledger. A Service does nothing until Run is called.
func New(p *switchover.ClusterPair, o Options) [2]*Service {
	var byCluster [2]*Service
	for h := range p.Ledgers {
		s := &Service{
			ClusterPart: h,
			byCluster:   &byCluster,
			groupTopics: map[string]groupTopics{},
			claimCache:  map[claimCacheKey]time.Time{},
		}
		if h.Cluster == sites.Second {
			s.o = o
		}
		s.layout.Store(&frontLayout{fronts: s.o.Fronts, replaced: make(chan struct{})})
		byCluster[h.Cluster] = s
	}
	return byCluster
}

// Forward returns the Service of the second cluster, to which the waves move.
func (s *Service) Forward() *Service { return s.byCluster[sites.Second] }

// SetMirrors replaces the set of mirrors that copy into s's cluster, and puts their waves into effect.
func (s *Service) SetMirrors(mirrors map[string]*switchover.Mirror) {
	s.ClusterPart.SetMirrors(mirrors)
	s.rulesMu.Lock()
	defer s.rulesMu.Unlock()
	s.updateLayout()
}

// Run keeps the fronts' rules, and the ledger notes about the fronts' clients, up to date until ctx ends.
func (s *Service) Run(ctx context.Context) {
	if s.AwaitLedger(ctx) {
		var wg sync.WaitGroup
		defer wg.Wait()
		wg.Go(func() { s.keepRules(ctx) })
		(&usagePublisher{s: s}).run(ctx)
	}
}

// Direction returns the direction of mirroring into s's cluster, as the names of the source and the destination. The names are empty unless
// the configuration gives the clusters names.
func (s *Service) Direction() sites.Direction {
	w := sites.Direction{From: s.Names[s.Cluster.Other()], To: s.Names[s.Cluster]}
	if len(s.Selection(s.Whole).Waves()) > 0 {
		w.Whole = s.Whole
	}
	return w
}

// SwitchCommand returns the command to suggest for a planned switch of a mirror or a wave to the given cluster.
func (s *Service) SwitchCommand(mirror string, to sites.Cluster) problem.Command {
	if mirror == s.Whole && len(s.WavesLeft(switchover.Move{Mirror: mirror, To: to})) == 0 {
		return problem.Run("switch --to", s.Name(to))
	}
	return switchover.Command(mirror, "--to", s.Name(to))
}
