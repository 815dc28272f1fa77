// Package parity finds things that clients rely on at the source, and that are missing at the destination. It compares groups' configs,
// quotas, users and tiered storage, but not records and offsets. It also reads facts about each cluster, such as its brokers and API
// versions, for package needs (offer.go).
//
// `lockstep check` and the gates of a switch both use this package. The package changes nothing on either cluster.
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
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// Clusters holds the configuration and the Kafka clients of a mirror's source and destination. Its methods compare the two clusters' users,
// quotas, group configs, ACLs and tiered storage.
type Clusters struct {
	Config              *config.Mirror
	Login               config.Destination
	Source, Destination *kgo.Client
	Notes               ledger.Notes // the notes in the destination's ledger; nil if the destination has no ledger
	MaxGroups           int          // the maximum number of groups to compare; 0 means no limit
	Renaming            mirror.Renaming
}

func asSource(d config.Destination) config.Source {
	return config.Source{Bootstrap: d.Bootstrap, TLS: d.TLS, SASL: d.SASL}
}

// connConfig returns the addresses and credentials with which Lockstep connects to the source or the destination.
func (c Clusters) connConfig(role string) config.Source {
	if role == rights.OnDestination {
		return asSource(c.Login)
	}
	return c.Config.Source
}

// Grant returns advice with the commands that give Lockstep the missing rights on a cluster.
func (c Clusters) Grant(role string, grants []rights.Grant) string {
	return "run `" + strings.Join(rights.Commands(role, c.connConfig(role), grants), "` and `") + "`"
}

func (c Clusters) comparison() mirror.Comparison {
	return mirror.Comparison{
		Mirror:      c.Config.Name,
		Source:      c.Source,
		Destination: c.Destination,
		Notes:       c.Notes,
		MostGroups:  c.MaxGroups,
		Renaming:    c.Renaming,
	}
}

func (c Clusters) toComparison(noun string, found mirror.Compared, needs func(role string) []rights.Grant) (r needs.Comparison) {
	switch {
	case found.Due > 0:
		r.OKText = fmt.Sprintf("the destination takes the %s of %ss that the next sync or a switch makes",
			plural.Of(found.Due, "change"), noun)
	case found.InStep > 0:
		r.OKText = "the destination has the source's " + plural.Of(found.InStep, noun)
	default:
		r.OKText = "the source has no " + noun + " to copy"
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
		return needs.Comparison{OKText: "they are not compared, because groups.enabled is false"}, nil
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
	r := c.toComparison("group config", found, func(role string) []rights.Grant { return rights.GroupConfigs(m, role) })
	if slices.ContainsFunc(found.Gaps, func(g mirror.Gap) bool { return g.Denied != "" }) {
		return r, nil
	}
	return r, c.compareGroupDefaults(ctx, &r)
}

// compareGroupDefaults warns if the two clusters have different default configs for groups. Lockstep can't copy the defaults, because
// changing them takes a restart of the brokers.
func (c Clusters) compareGroupDefaults(ctx context.Context, r *needs.Comparison) error {
	group := rights.SampleGroup(c.Config)
	source, err := readGroupDefaults(ctx, c.Source, group)
	if err != nil || len(source) == 0 {
		return err
	}
	dest, err := readGroupDefaults(ctx, c.Destination, group)
	var differ []string
	for _, key := range slices.Sorted(maps.Keys(source)) {
		if v, known := dest[key]; known && v != source[key] {
			differ = append(differ, problem.Name(key+"="+v, 200)+" in place of "+problem.Name(source[key], 100))
		}
	}
	if len(differ) > 0 {
		r.Warn("the destination's brokers give groups other defaults: "+strings.Join(differ, ", "),
			"change those brokers' group.* settings, or set the values on the groups")
	}
	return err
}

// readGroupDefaults returns the configs that a group gets from the brokers' defaults. It returns nil if the brokers refuse the request,
// because the comparison of the groups' own configs already reports missing rights.
func readGroupDefaults(ctx context.Context, cl *kgo.Client, group string) (map[string]string, error) {
	if v, err := brokerprobe.VersionsOf(ctx, cl); err != nil || !v.HasGroupConfigs() || group == "" {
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

// QuotaOptions builds the options for copying a mirror's quotas from the configuration.
func QuotaOptions(m *config.Mirror, dst config.Destination) (mirror.QuotaOptions, error) {
	acls, err := mirror.NewACLOptions(nil, nil, m.ACLs.ExcludePrincipals)
	o := mirror.QuotaOptions{
		Copy:       m.CopiesQuotas(),
		Exclude:    acls.Users,
		SourceUser: rights.User(m.Source),
		User:       rights.User(asSource(dst)),
	}
	// With a certificate, a Kerberos ticket or a token, Lockstep can't be sure of its own principal. Brokers have rules that may map the
	// name in such a credential to another principal.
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
		return needs.Comparison{OKText: "they are not compared, because copy_quotas is never"}, nil
	}
	o, err := QuotaOptions(c.Config, c.Login)
	if err != nil {
		return needs.Comparison{}, err
	}
	found, err := c.comparison().Quotas(ctx, o)
	return c.toComparison("quota", found, func(role string) []rights.Grant { return rights.Quotas(c.Config, role) }), err
}
