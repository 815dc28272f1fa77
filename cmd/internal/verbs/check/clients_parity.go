package check

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/cmd/internal/clients/parity"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/topics/confignote"
)

// tieredTopics lists the source's topics that use tiered storage. It also lists the subset whose copies may be stored entirely on the
// destination's local disks. It is used to estimate the disk space that the destination needs.
type tieredTopics struct {
	onSource      []string // all topics that use tiered storage on the source
	storedLocally []string // the topics whose copies may be stored entirely on the destination's disks
}

// checkParity looks for differences between the two clusters that affect clients but not records, such as in group configs and quotas.
// Mirroring works despite such differences, so they only cause warnings.
func (k *checker) checkParity(
	ctx context.Context,
	m *config.Mirror,
	src, dst *checkedCluster,
	configs kadm.ResourceConfigs,
) (t tieredTopics) {
	// readOnly lists the topics with remote.log.copy.disable. No more of their records are moved to remote storage, so their local
	// retention equals their total retention.
	var readOnly []string
	for _, rc := range configs {
		on := func(key string) bool {
			return slices.ContainsFunc(rc.Configs, func(c kadm.Config) bool { return c.Key == key && c.MaybeValue() == "true" })
		}
		if on(confignote.RemoteStorage) {
			t.onSource = append(t.onSource, rc.Name)
			if on("remote.log.copy.disable") {
				readOnly = append(readOnly, rc.Name)
			}
		}
	}
	t.storedLocally = t.onSource
	if dst == nil {
		return t
	}
	c := parity.Clusters{Config: m, Login: k.c.Destination, Source: src.cl, Destination: dst.cl}
	if v, _ := dst.loadLedger(ctx); v != nil { // other checks report a ledger that can't be read
		c.Notes = v
	}
	r, err := c.GroupConfigs(ctx)
	k.addComparison(m.Name, "group configs", r, err)
	k.compareQuotasAndPrincipals(ctx, c)
	k.checkClientNeeds(ctx, c, src, dst)
	if len(t.onSource) > 0 {
		r, local, err := c.Tiering(ctx, t.onSource)
		k.addComparison(m.Name, "tiered topics", r, err)
		if err == nil {
			t.storedLocally = append(local, readOnly...)
		}
	}
	return t
}

// compareQuotasAndPrincipals compares the clusters' quotas and ACL principals. Both refer to users by name, and a user's name may differ
// between the clusters.
func (k *checker) compareQuotasAndPrincipals(ctx context.Context, c parity.Clusters) {
	if k.users == nil && k.c.UsersFile != "" {
		return // checkLogins has already reported the invalid users file
	}
	to := epoch.SideDestination
	if k.intoFirstCluster {
		to = epoch.SideSource
	}
	c.Renaming = parity.Renaming(k.c, k.users, to)
	r, err := c.Quotas(ctx)
	k.addComparison(c.Config.Name, "quotas", r, err)
	if k.users != nil && c.Config.ACLs.Enabled {
		r, err = c.Principals(ctx)
		k.addComparison(c.Config.Name, "principals", r, err)
	}
}

func (k *checker) addComparison(mirror, what string, r needs.Comparison, err error) {
	for _, p := range r.Found {
		found := k.addUnknown(p.Unknown, mirror, what, "%s", k.withNames(p.Cause))
		found.advise("%s", problem.Text{Words: p.Remedy, Commands: p.Named})
		found.urgent = p.Blocks
	}
	if err != nil {
		k.addUnknown("how the clusters' "+what+" compare", mirror, what, "they can't be compared: %v", err)
	} else if len(r.Found) == 0 {
		k.add(OK, mirror, what, "%s", k.withNames(r.OKText))
	}
}
