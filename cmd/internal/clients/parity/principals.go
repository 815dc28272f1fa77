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

// Renaming returns how principals are renamed on the way to one of a configuration's clusters. files may be nil.
func Renaming(c *config.Config, files *users.Files, to epoch.Side) mirror.Renaming {
	if files == nil || !c.Paired() {
		return mirror.Renaming{}
	}
	sides := c.Sides()
	passes := func(l config.Listener) bool { return !slices.ContainsFunc(sides[:], l.Swaps) }
	return mirror.Renaming{Users: files, To: to, Unlisted: slices.ContainsFunc(c.Listeners, passes), Certificates: certificates(c)}
}

// certificates returns those that the brokers see on the connections of the listeners that verify logins.
func certificates(c *config.Config) *users.Certificates {
	var all users.Certificates
	sides := c.Sides()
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

// ACLOptions returns what a configuration says about a mirror's ACLs and quotas.
func ACLOptions(m *config.Mirror, dst config.Destination) (mirror.ACLOptions, error) {
	o, err := mirror.NewACLOptions(m.ACLs.Include, m.ACLs.Exclude, m.ACLs.ExcludePrincipals)
	if err == nil {
		o.Enabled = m.ACLs.Enabled
		o.DryRun = m.ACLs.DryRun
		o.AtOnce = m.ACLs.WritesAtOnce
		o.Tool = aclTool(login(dst))
		o.Quotas, err = QuotaOptions(m, dst)
	}
	return o, err
}

// aclTool returns kafka-acls.sh with the flags that reach a cluster.
func aclTool(at config.Source) problem.Command {
	cluster := needs.Offer{Bootstrap: at.Bootstrap, SASL: at.SASL.Mechanism != "", TLS: at.TLS.Enabled}
	return cluster.Tool("kafka-acls.sh")
}

// Gains says what users would gain at the destination as it is now. topics are the mirrored ones.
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

// GainsOnReturn says what users would gain if they returned from the destination to the source, while nothing mirrors that way.
// topics are the mirrored ones.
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

// Principals names those whose ACLs can't be copied, because the users file does not rename them.
func (c Clusters) Principals(ctx context.Context) (needs.Comparison, error) {
	o, topics, err := c.aclSelection()
	if err != nil {
		return needs.Comparison{}, err
	}
	found, err := c.comparison().UnnamedACLs(ctx, o, topics)
	return needs.Comparison{Well: "the users file has the principal of each ACL that the mirror selects", Found: found}, err
}
