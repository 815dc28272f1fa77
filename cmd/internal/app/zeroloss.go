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

// newKeeper creates the keeper, the component that provides zero loss to the clients of the other cluster, whose records h copies. Only an
// installation at two sites has a keeper.
func (h *clusterPart) newKeeper(c *config.Config) {
	if !c.TwoWay() {
		return
	}
	from := h.other()
	name := c.Mirrors[0].Name
	front := h.proxy.Front(name)
	cluster := sites.Cluster(from.index)
	h.keeper = enforcer.New(enforcer.Options{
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
	front.Protect(cluster.Side(), h.keeper)
	h.configureKeeper(c)
}

// configureKeeper passes the zero_loss settings of c to the keeper.
func (h *clusterPart) configureKeeper(c *config.Config) {
	if h.keeper == nil {
		return
	}
	m := &c.Mirrors[0]
	settings := zeroloss.Settings{
		Topics: m.ZeroLoss.ProtectedTopics(), Include: m.Topics.Include, Exclude: m.Topics.Exclude,
		GoOn: m.ZeroLoss.WithoutStandby == config.WithoutStandbyGoOn, Transactions: m.ZeroLoss.Transactions,
	}
	h.keeper.SetSettings(settings, m.Fingerprint())
}

// attachKeeper connects a set of mirrors to the zero-loss keeper. The mirrors must not be running yet.
func (h *clusterPart) attachKeeper(set *mirrorSet) {
	if h.keeper != nil && set.manager != nil {
		set.manager.Protect(h.keeper.Journal(), h.keeper.Protects, h.keeper)
	}
}

// ownFindings returns the problems that only this instance can detect.
func (h *clusterPart) ownFindings() verdict.Findings {
	var dropped verdict.Findings
	count, last := h.proxy.DroppedCommits(h.cluster().Side())
	dropped.AddDroppedCommits(count, last, time.Now())
	if h.keeper == nil {
		return slices.Concat(h.selfCheck.findings(), h.clients.FindingsWithoutFront(), dropped)
	}
	return slices.Concat(h.selfCheck.findings(), h.keeper.Stalls(), dropped)
}

// lift passes a request to lift the hold to the zero-loss keepers of both clusters, because the clients may be on either cluster.
func (a *app) lift(ctx context.Context, r enforcer.LiftRequest) (*enforcer.LiftReport, error) {
	var keepers []*enforcer.Keeper
	for _, h := range a.parts {
		if h.keeper != nil {
			keepers = append(keepers, h.keeper)
		}
	}
	return enforcer.Lift(ctx, keepers, r)
}
