package check

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/cmd/internal/clients/parity"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
)

// tiers says where the records of the source's tiered topics go.
type tiers struct {
	tiered []string // on the source
	local  []string // those whose copies may lie on the destination's disks whole
}

// parity compares what clients need besides records. Mirroring works without it, so nothing of it fails the check.
func (k *checker) parity(ctx context.Context, m *config.Mirror, src, dst *side, configs kadm.ResourceConfigs) (t tiers) {
	var readOnly []string // nothing more of them is moved to remote storage, so their local retention is the whole one
	for _, rc := range configs {
		on := func(key string) bool {
			return slices.ContainsFunc(rc.Configs, func(c kadm.Config) bool { return c.Key == key && c.MaybeValue() == "true" })
		}
		if on(confignote.RemoteStorage) {
			t.tiered = append(t.tiered, rc.Name)
			if on("remote.log.copy.disable") {
				readOnly = append(readOnly, rc.Name)
			}
		}
	}
	t.local = t.tiered
	if dst == nil {
		return t
	}
	c := parity.Clusters{Config: m, Login: k.c.Destination, Source: src.cl, Destination: dst.cl}
	if v, _ := dst.ledger(ctx); v != nil { // other steps report a ledger that can't be read
		c.Notes = v
	}
	r, err := c.GroupConfigs(ctx)
	k.report(m.Name, "group configs", r, err)
	k.quotasAndPrincipals(ctx, c)
	k.clients(ctx, c, src, dst)
	if len(t.tiered) > 0 {
		r, local, err := c.Tiering(ctx, t.tiered)
		k.report(m.Name, "tiered topics", r, err)
		if err == nil {
			t.local = append(local, readOnly...)
		}
	}
	return t
}

// quotasAndPrincipals compares what goes by the users' names, which may differ between the clusters.
func (k *checker) quotasAndPrincipals(ctx context.Context, c parity.Clusters) {
	if k.users == nil && k.c.UsersFile != "" {
		return // the check has failed for that
	}
	to := epoch.SideDestination
	if k.first {
		to = epoch.SideSource
	}
	c.Renaming = parity.Renaming(k.c, k.users, to)
	r, err := c.Quotas(ctx)
	k.report(c.Config.Name, "quotas", r, err)
	if k.users != nil && c.Config.ACLs.Enabled {
		r, err = c.Principals(ctx)
		k.report(c.Config.Name, "principals", r, err)
	}
}

func (k *checker) report(mirror, what string, r needs.Comparison, err error) {
	for _, p := range r.Found {
		k.notKnown(p.Unknown, mirror, what, "%v", problem.Errorf("%s: %s", p.Cause, problem.Text{Words: p.Remedy, Commands: p.Named}))
		k.findings[len(k.findings)-1].urgent = p.Blocks
	}
	if err != nil {
		k.notKnown("how the clusters' "+what+" compare", mirror, what, "they can't be compared: %v", err)
	} else if len(r.Found) == 0 {
		k.add(OK, mirror, what, "%v", errors.New(r.OKText))
	}
}
