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

// Options connects the routing [Service] to this instance's fronts. An instance may have a Service for each of the two clusters, but only
// the destination's Service uses the options. If the instance has no fronts, the fields Uses and Split may be nil.
type Options struct {
	Fronts map[string]switchover.Front // by mirror
	// Split applies the waves' definitions to their mirror's front, and returns a front for each wave.
	Split func(*waves.Selection) map[string]switchover.Front
	// Uses is the table in which the fronts store which topics and groups their clients use.
	Uses *waves.Table
	// Adopted maps each topic that a wave's client has created to that wave. The Service updates the map from the ledger, and each mirror's
	// [waves.Selection] consults it to find a topic's wave. The field may be nil.
	Adopted *waves.Adoptions
}

// Service lets the mirrors and waves of one source be switched separately. It makes the fronts refuse topics and groups that belong to the
// other cluster. It stores in the ledger which topics and groups the clients use, and checks that a switch separates no client from them.
//
// An instance has one Service for each cluster that has a ledger. With two sites, waves move from the first cluster in the configuration to
// the second, and move back in reverse order. In both directions, the second cluster's Service controls the fronts, and its ledger stores
// what the clients use.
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

// Forward returns the Service of the cluster that the waves move to, away from where they began. With two sites, that is the second cluster
// in the configuration.
func (s *Service) Forward() *Service { return s.byCluster[sites.Second] }

// SetMirrors replaces the set of mirrors that copy into s's cluster, and puts their waves into effect.
func (s *Service) SetMirrors(mirrors map[string]*switchover.Mirror) {
	s.ClusterPart.SetMirrors(mirrors)
	s.rulesMu.Lock()
	defer s.rulesMu.Unlock()
	s.updateLayout()
}

// Run does two things until ctx ends. It tells the fronts which topics and groups to refuse, whenever that changes. And it stores in the
// ledger which topics and groups the fronts' clients use.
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
