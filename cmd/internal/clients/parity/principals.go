package parity

import (
	"context"
	"slices"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/rights"
	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/clients/needs"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/logins/users"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror"
)

// Renaming returns the rules for renaming principals when Lockstep copies ACLs and quotas to the given cluster. files may be nil.
func Renaming(c *config.Config, files *users.Files, to epoch.Side) mirror.Renaming {
	if files == nil || !c.TwoWay() {
		return mirror.Renaming{}
	}
	sides := c.LoginClusters()
	passes := func(l config.Listener) bool { return !slices.ContainsFunc(sides[:], l.Swaps) }
	return mirror.Renaming{Users: files, To: to, Unlisted: slices.ContainsFunc(c.Listeners, passes), Certificates: certificatesShown(c)}
}

// certificatesShown returns the TLS certificates that Lockstep presents to each cluster's brokers when it connects on behalf of clients. It
// covers only the listeners that swap logins.
func certificatesShown(c *config.Config) *users.Certificates {
	var all users.Certificates
	sides := c.LoginClusters()
	for _, l := range c.Listeners {
		if !slices.ContainsFunc(sides[:], l.Swaps) {
			continue
		}
		for side, cluster := range sides {
			shown := users.Certificate{
				FromCertificates: l.TLS.ClientAuth == config.ClientAuthRequired || l.TLS.ClientAuth == config.ClientAuthOptional,
			}
			switch {
			case !cluster.TLS.Enabled || l.At[cluster.Name].Plaintext:
			case l.ClientIdentity.CACertFile != "":
				shown.OfClient = true
			case l.BrokerCertificate.CertFile != "":
				shown.Subject = rights.User(config.Source{TLS: cluster.TLS.WithCertificate(l.BrokerCertificate)})
			}
			all[side] = append(all[side], shown)
		}
	}
	return &all
}

// ACLOptions builds the options for copying a mirror's ACLs and quotas from the configuration.
func ACLOptions(m *config.Mirror, dst config.Destination) (mirror.ACLOptions, error) {
	o, err := mirror.NewACLOptions(m.ACLs.Include, m.ACLs.Exclude, m.ACLs.ExcludePrincipals)
	if err == nil {
		o.Enabled = m.ACLs.Enabled
		o.DryRun = m.ACLs.DryRun
		o.AtOnce = m.ACLs.WritesAtOnce
		o.Tool = aclTool(asSource(dst))
		o.Quotas, err = QuotaOptions(m, dst)
	}
	return o, err
}

// aclTool returns the command kafka-acls.sh, with the flags for connecting to the given cluster.
func aclTool(at config.Source) problem.Command {
	cluster := needs.Offer{Bootstrap: at.Bootstrap, SASL: at.SASL.Mechanism != "", TLS: at.TLS.Enabled}
	return cluster.Tool("kafka-acls.sh")
}

// Gains reports the rights that users would have on the destination, with its current ACLs, and don't have on the source. topics lists the
// mirrored topics.
func (c Clusters) Gains(ctx context.Context, topics []string) ([]problem.Problem, error) {
	o, filter, err := c.aclSelection()
	if err != nil {
		return nil, err
	}
	return c.comparison().Gains(ctx, o, filter, topics, false)
}

func (c Clusters) aclSelection() (mirror.ACLOptions, *mirror.TopicFilter, error) {
	o, err := ACLOptions(c.Config, c.Login)
	if err != nil {
		return o, nil, err
	}
	filter, err := mirror.NewTopicFilter(c.Config.Topics.Include, c.Config.Topics.Exclude)
	return o, filter, err
}

// GainsOnReturn checks a switch back to the source, for the case that no mirror copies in that direction. It reports the rights that users
// would have on the source and don't have on the destination. topics lists the mirrored topics.
func (c Clusters) GainsOnReturn(ctx context.Context, topics []string) ([]problem.Problem, error) {
	o, filter, err := c.aclSelection()
	if err != nil {
		return nil, err
	}
	o.Tool = aclTool(c.Config.Source)
	o.Quotas.User = o.Quotas.SourceUser
	back := mirror.Comparison{Mirror: c.Config.Name, Source: c.Destination, Destination: c.Source}
	return back.Gains(ctx, o, filter, topics, true)
}

// Principals reports the principals whose ACLs can't be copied, because the users file gives them no name on the destination.
func (c Clusters) Principals(ctx context.Context) (needs.Comparison, error) {
	o, topics, err := c.aclSelection()
	if err != nil {
		return needs.Comparison{}, err
	}
	found, err := c.comparison().UnnamedACLs(ctx, o, topics)
	return needs.Comparison{OKText: "the users file has the principal of each ACL that the mirror selects", Found: found}, err
}
