package setup

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/check"
	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/rights"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// queryTimeout limits the total time of the requests to a cluster after the connection has succeeded.
const queryTimeout = 30 * time.Second

// stagedLogin returns the settings with which `lockstep init` connects to a cluster before it has written the configuration. Until then,
// the files with passwords and keys lie in a temporary folder. So the settings refer to the files in that folder.
func (p *draft) stagedLogin(s *clusterInfo) config.Source {
	return s.LoginWithSecretsAt(filepath.Join(p.files.tempDir, s.role+"-"))
}

// withClient connects to a cluster with the login that the new configuration will contain, and calls do with the client.
func (p *draft) withClient(ctx context.Context, s *clusterInfo, do func(context.Context, *kgo.Client, kadm.Metadata) error) error {
	to := p.stagedLogin(s)
	sec, err := brokerlogin.NewSecurity("the "+s.role, to.TLS, to.SASL)
	if err != nil {
		return err
	}
	cl, meta, err := check.Reach(ctx, brokerlogin.Options(network.Of(ctx), to.Bootstrap, sec))
	if err != nil {
		return err
	}
	defer cl.Close()
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	return do(ctx, cl, meta)
}

// inspectClusters reads each cluster's id and brokers, whether its Kafka version is new enough for a destination, and whether it has an
// authorizer.
func (p *draft) inspectClusters(ctx context.Context) error {
	if p.Offline {
		return nil
	}
	for _, s := range p.sides() {
		err := p.withClient(ctx, s, func(ctx context.Context, cl *kgo.Client, meta kadm.Metadata) (err error) {
			s.id = meta.Cluster
			s.brokers = meta.Brokers.NodeIDs()
			s.canBeDestination, err = check.CanHoldCopies(ctx, cl)
			if err != nil {
				return err
			}
			s.hasAuthorizer, err = rights.Enforced(ctx, cl)
			return err
		})
		if err != nil && s.EncodingWarning != "" {
			err = fmt.Errorf("%w. See %s", err, s.EncodingWarning)
		}
		if err != nil {
			return fmt.Errorf("the %s at %s can't be used: %w. Nothing was written; --offline writes the file without connecting",
				s.role, strings.Join(s.Login.Bootstrap, ","), err)
		}
		slices.Sort(s.brokers)
	}
	if p.src.id == p.dst.id && p.src.id != "" {
		return fmt.Errorf("source and destination are the same cluster (%s): correct one of them", p.src.id)
	}
	if !p.OneWay && !p.src.canBeDestination {
		if p.Protects() {
			return errors.New("the source is older than Kafka 2.8, so it can't follow the other cluster: leave --zero-loss out")
		}
		if len(p.sites) > 1 {
			return errors.New("the source is older than Kafka 2.8, so it can't follow the other cluster: " +
				"add --one-way, and give --hosts only the machines next to the destination")
		}
		p.OneWay = true
		p.notes = append(p.notes,
			"The source is older than Kafka 2.8, so nothing can be mirrored back to it. The file marks it as read_only (docs/how-to/read-only.md)")
	}
	return nil
}

// describeCluster returns the description of a cluster for [Result]. The description includes the commands that grant Lockstep's user its
// missing rights.
func (p *draft) describeCluster(ctx context.Context, s *clusterInfo) (Cluster, error) {
	to := p.stagedLogin(s)
	c := Cluster{Role: s.role, Called: s.displayName(), Brokers: s.brokers, User: rights.User(to)}
	missing := p.requiredGrants(s)
	switch {
	case to.SASL.Mechanism == "AWS_MSK_IAM":
		s.Warnings = append(s.Warnings,
			p.commands.Sprintf("IAM policies take the place of ACLs there. %s tries the rights", problem.Run("check")))
		return c, nil
	case p.Offline:
	case !s.hasAuthorizer:
		return c, nil
	default:
		if err := p.withClient(ctx, s, func(ctx context.Context, cl *kgo.Client, _ kadm.Metadata) (err error) {
			missing, err = rights.Missing(ctx, cl, missing)
			return err
		}); err != nil {
			return c, fmt.Errorf("the rights on the %s are not known: %w", s.role, err)
		}
	}
	c.Commands = rights.Commands(s.role, to, missing)
	return c, nil
}
