package app

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/keeper"
)

// newKeeper makes what protects the clients of the other half's cluster, whose records this half copies. Only an
// installation at two sites has one.
func (h *half) newKeeper(c *config.Config) {
	if !c.TwoWay() {
		return
	}
	from := h.other()
	name := c.Mirrors[0].Name
	front := h.proxy.Front(name)
	cluster := sites.Cluster(from.index)
	h.keeper = keeper.New(keeper.Options{
		ID:                h.id,
		Mirror:            name,
		Cluster:           cluster,
		Direction:         sites.Direction{From: from.name, To: h.name},
		States:            func(yield func(sites.States) bool) { h.fronts.EachStates(yield) },
		Source:            from.view,
		Destination:       h.view,
		Writer:            from.urgent,
		Client:            from.client,
		GroupsCopiedUntil: func() time.Time { return h.monitor.GroupsSyncedUntil() },
		DestinationClient: h.client,
		JournalClient:     h.opts,
		Replicas:          h.rf,
		Recheck:           front.Recheck,
		Logger:            h.log,
	})
	front.Protect(cluster.Side(), h.keeper)
	h.setTerms(c)
}

// setTerms hands the keeper the half's configuration.
func (h *half) setTerms(c *config.Config) {
	if h.keeper == nil {
		return
	}
	m := &c.Mirrors[0]
	terms := zeroloss.Settings{
		Topics: m.ZeroLoss.ProtectedTopics(), Include: m.Topics.Include, Exclude: m.Topics.Exclude,
		GoOn: m.ZeroLoss.WithoutStandby == config.WithoutStandbyGoOn, Transactions: m.ZeroLoss.Transactions,
	}
	h.keeper.SetSettings(terms, m.Fingerprint())
}

// protect connects mirrors that don't run yet with the keeper.
func (h *half) protect(set *mirrors) {
	if h.keeper != nil && set.manager != nil {
		set.manager.Protect(h.keeper.Journal(), h.keeper.Protects, h.keeper)
	}
}

// ownFindings returns the troubles that only this instance can see.
func (h *half) ownFindings() verdict.Findings {
	var dropped verdict.Findings
	count, last := h.proxy.DroppedCommits(h.cluster().Side())
	dropped.AddDroppedCommits(count, last, time.Now())
	if h.keeper == nil {
		return slices.Concat(h.self.findings(), h.clients.FindingsWithoutFront(), dropped)
	}
	return slices.Concat(h.self.findings(), h.keeper.Stalls(), dropped)
}

// lift is for both halves, because the clients may be on either cluster.
func (a *app) lift(ctx context.Context, r keeper.LiftRequest) (*keeper.LiftReport, error) {
	var keepers []*keeper.Keeper
	for _, h := range a.halves {
		if h.keeper != nil {
			keepers = append(keepers, h.keeper)
		}
	}
	return keeper.Lift(ctx, keepers, r)
}
