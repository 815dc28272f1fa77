package parity

import (
	"cmp"
	"context"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/needs"
	"github.com/lockstep-kafka/lockstep/internal/users"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// Renaming returns how principals are renamed on the way to one of a configuration's clusters. files may be nil.
func Renaming(c *config.Config, files *users.Files, to epoch.Side) mirror.Renaming {
	if files == nil || !c.Paired() {
		return mirror.Renaming{}
	}
	sides := c.Sides()
	passes := func(l config.Listener) bool { return !slices.ContainsFunc(sides[:], l.Swaps) }
	return mirror.Renaming{Users: files, To: to, Unlisted: slices.ContainsFunc(c.Listeners, passes)}
}

// ACLOptions returns what a configuration says about a mirror's ACLs and quotas.
func ACLOptions(m *config.Mirror, dst config.Destination) (mirror.ACLOptions, error) {
	o, err := mirror.NewACLOptions(m.ACLs.Include, m.ACLs.Exclude, m.ACLs.ExcludePrincipals)
	if err == nil {
		o.Enabled, o.DryRun, o.AtOnce = m.ACLs.Enabled, m.ACLs.DryRun, m.ACLs.WritesAtOnce
		o.Quotas, err = QuotaOptions(m, dst)
	}
	return o, err
}

// Principals names those whose ACLs can't be copied, because the users file does not rename them.
func (c Clusters) Principals(ctx context.Context) (needs.Comparison, error) {
	o, err := ACLOptions(c.Config, c.Login)
	topics, failed := mirror.NewTopicFilter(c.Config.Topics.Include, c.Config.Topics.Exclude)
	if err = cmp.Or(err, failed); err != nil {
		return needs.Comparison{}, err
	}
	found, err := c.comparison().UnnamedACLs(ctx, o, topics)
	return needs.Comparison{Well: "the users file has the principal of each ACL that the mirror selects", Found: found}, err
}
