package app

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/enforcer"
)

// newEnforcer creates the component that enforces zero loss for the records that are copied into h's cluster. It protects the clients that
// use the other cluster. Only an installation at two sites has an enforcer.
func (h *clusterPart) newEnforcer(c *config.Config) {
	if !c.TwoWay() {
		return
	}
	from := h.other()
	name := c.Mirrors[0].Name
	front := h.proxy.Front(name)
	cluster := sites.Cluster(from.index)
	h.enforcer = enforcer.New(enforcer.Options{
		ID:                h.id,
		Mirror:            name,
		Cluster:           cluster,
		Direction:         sites.Direction{From: from.name, To: h.name},
		States:            func(yield func(sites.States) bool) { h.fronts.EachStates(yield) },
		Source:            from.view,
		Destination:       h.view,
		Writer:            from.urgentWriter,
		Client:            from.client,
		GroupsCopiedUntil: func() time.Time { return h.monitor.GroupsSyncedUntil() },
		DestinationClient: h.client,
		JournalClient:     h.opts,
		Replicas:          h.rf,
		Recheck:           front.Recheck,
		Logger:            h.log,
	})
	front.Protect(cluster.Side(), h.enforcer)
	h.configureEnforcer(c)
}

// configureEnforcer passes the zero_loss settings of c to the enforcer.
func (h *clusterPart) configureEnforcer(c *config.Config) {
	if h.enforcer == nil {
		return
	}
	m := &c.Mirrors[0]
	settings := zeroloss.Settings{
		Topics: m.ZeroLoss.ProtectedTopics(), Include: m.Topics.Include, Exclude: m.Topics.Exclude,
		GoOn: m.ZeroLoss.WithoutStandby == config.WithoutStandbyGoOn, Transactions: m.ZeroLoss.Transactions,
	}
	h.enforcer.SetSettings(settings, m.Fingerprint())
}

// attachEnforcer connects a set of mirrors to the zero-loss enforcer. The mirrors must not be running yet.
func (h *clusterPart) attachEnforcer(set *mirrorSet) {
	if h.enforcer != nil && set.manager != nil {
		set.manager.Protect(h.enforcer.Journal(), h.enforcer.Protects, h.enforcer)
	}
}

// ownFindings returns the problems that only this instance can detect.
func (h *clusterPart) ownFindings() verdict.Findings {
	var dropped verdict.Findings
	count, last := h.proxy.DroppedCommits(h.cluster().Side())
	dropped.AddDroppedCommits(count, last, time.Now())
	if h.enforcer == nil {
		return slices.Concat(h.selfCheck.findings(), h.clients.FindingsWithoutFront(), dropped)
	}
	return slices.Concat(h.selfCheck.findings(), h.enforcer.Stalls(), dropped)
}

// lift passes a request to lift the hold to the zero-loss enforcers of both clusters, because the clients may be on either cluster.
func (a *app) lift(ctx context.Context, r enforcer.LiftRequest) (*enforcer.LiftReport, error) {
	var enforcers []*enforcer.Enforcer
	for _, h := range a.parts {
		if h.enforcer != nil {
			enforcers = append(enforcers, h.enforcer)
		}
	}
	return enforcer.Lift(ctx, enforcers, r)
}
