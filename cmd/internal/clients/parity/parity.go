// Package parity finds what clients rely on at the source besides records and offsets, and would lack at the destination:
// groups' configs, quotas, users and tiered storage. It also reads what each cluster offers to clients, for package needs (offer.go).
// `lockstep check` and a switch's gates both ask it. It changes nothing.
package parity

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/rights"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// Clusters are the two clusters of a mirror.
type Clusters struct {
	Config              *config.Mirror
	Login               config.Destination
	Source, Destination *kgo.Client
	Notes               ledger.Notes // of the destination's ledger; nil if there is none
	MostGroups          int          // 0 compares all
	Renaming            mirror.Renaming
}

func login(d config.Destination) config.Source {
	return config.Source{Bootstrap: d.Bootstrap, TLS: d.TLS, SASL: d.SASL}
}

// way returns how Lockstep reaches one of the clusters.
func (c Clusters) way(role string) config.Source {
	if role == rights.OnDestination {
		return login(c.Login)
	}
	return c.Config.Source
}

// Grant is the remedy for missing rights.
func (c Clusters) Grant(role string, grants []rights.Grant) string {
	return "run `" + strings.Join(rights.Commands(role, c.way(role), grants), "` and `") + "`"
}

func (c Clusters) comparison() mirror.Comparison {
	return mirror.Comparison{
		Mirror:      c.Config.Name,
		Source:      c.Source,
		Destination: c.Destination,
		Notes:       c.Notes,
		MostGroups:  c.MostGroups,
		Renaming:    c.Renaming,
	}
}

func (c Clusters) result(noun string, found mirror.Compared, needs func(role string) []rights.Grant) (r needs.Comparison) {
	switch {
	case found.Due > 0:
		r.Well = fmt.Sprintf("the destination takes the %s of %ss that the next sync or a switch makes",
			plural.Of(found.Due, "change"), noun)
	case found.InStep > 0:
		r.Well = "the destination has the source's " + plural.Of(found.InStep, noun)
	default:
		r.Well = "the source has no " + noun + " to copy"
	}
	for _, g := range found.Gaps {
		if g.Denied != "" {
			g.Remedy = c.Grant(g.Denied, needs(g.Denied))
		}
		r.Warn(g.Cause, g.Remedy)
	}
	return r
}

// GroupConfigs compares the configs of the selected groups, and the brokers' defaults for them.
func (c Clusters) GroupConfigs(ctx context.Context) (needs.Comparison, error) {
	m := c.Config
	if !m.Groups.Enabled {
		return needs.Comparison{Well: "they are not compared, because groups.enabled is false"}, nil
	}
	groups, err := mirror.NewTopicFilter(m.Groups.Include, m.Groups.Exclude)
	if err != nil {
		return needs.Comparison{}, err
	}
	keys, err := mirror.NewConfigFilter(m.Configs.Include, m.Configs.Exclude)
	if err != nil {
		return needs.Comparison{}, err
	}
	found, err := c.comparison().GroupConfigs(ctx, groups.Match, keys)
	if err != nil {
		return needs.Comparison{}, err
	}
	r := c.result("group config", found, func(role string) []rights.Grant { return rights.GroupConfigs(m, role) })
	if slices.ContainsFunc(found.Gaps, func(g mirror.Gap) bool { return g.Denied != "" }) {
		return r, nil
	}
	return r, c.groupDefaults(ctx, &r)
}

// groupDefaults compares what a group without configs gets. Only a restart of the brokers changes that, so it can't follow.
func (c Clusters) groupDefaults(ctx context.Context, r *needs.Comparison) error {
	group := rights.SampleGroup(c.Config)
	there, err := defaultsOf(ctx, c.Source, group)
	if err != nil || len(there) == 0 {
		return err
	}
	here, err := defaultsOf(ctx, c.Destination, group)
	var differ []string
	for _, key := range slices.Sorted(maps.Keys(there)) {
		if v, known := here[key]; known && v != there[key] {
			differ = append(differ, problem.Name(key+"="+v, 200)+" in place of "+problem.Name(there[key], 100))
		}
	}
	if len(differ) > 0 {
		r.Warn("the destination's brokers give groups other defaults: "+strings.Join(differ, ", "),
			"change those brokers' group.* settings, or set the values on the groups")
	}
	return err
}

// defaultsOf returns nothing for brokers that refuse. The comparison of the groups names a right that is needed.
func defaultsOf(ctx context.Context, cl *kgo.Client, group string) (map[string]string, error) {
	if v, err := trial.VersionsOf(ctx, cl); err != nil || !v.GroupConfigs() || group == "" {
		return nil, err
	}
	all, err := ask.Describe(ctx, cl, kmsg.ConfigResourceTypeGroupConfig, group)
	c := all[group]
	if c.Values == nil {
		return nil, err
	}
	maps.DeleteFunc(c.Values, func(key, _ string) bool { return c.Own[key] })
	return c.Values, nil
}

// QuotaOptions returns what a configuration says about a mirror's quotas.
func QuotaOptions(m *config.Mirror, dst config.Destination) (mirror.QuotaOptions, error) {
	acls, err := mirror.NewACLOptions(nil, nil, m.ACLs.ExcludePrincipals)
	o := mirror.QuotaOptions{Copy: m.CopiesQuotas(), Exclude: acls.Users, SourceUser: rights.User(m.Source), User: rights.User(login(dst))}
	// Brokers have rules that map the names of certificates, tickets and tokens.
	switch how := dst.SASL.Mechanism; {
	case how == "":
		o.Sure = dst.TLS.CertFile == ""
	case how == "PLAIN", strings.HasPrefix(how, "SCRAM-"):
		o.Sure = o.User != rights.UnknownUser
	}
	return o, err
}

// Quotas compares the client quotas.
func (c Clusters) Quotas(ctx context.Context) (needs.Comparison, error) {
	if c.Config.CopyQuotas == config.CopyQuotasNever {
		return needs.Comparison{Well: "they are not compared, because copy_quotas is never"}, nil
	}
	o, err := QuotaOptions(c.Config, c.Login)
	if err != nil {
		return needs.Comparison{}, err
	}
	found, err := c.comparison().Quotas(ctx, o)
	return c.result("quota", found, func(role string) []rights.Grant { return rights.Quotas(c.Config, role) }), err
}
