package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/app"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
)

// In an installation at two sites, each command treats one of the two clusters as the destination. This file chooses that cluster.

// defaultCluster is an enum that says which of two clusters a command acts on if the user gives no --cluster. The choices are the cluster
// that the clients use, the other cluster, or no default at all.
type defaultCluster int

const (
	clusterWithoutClients defaultCluster = iota // the cluster that the clients don't use
	clusterWithClients
	noDefaultCluster // the user must give --cluster
)

// invocation is the state of one run of a command, which is kept in the command's context. It records which cluster the command treats as
// the destination, and the cleanup functions to call when the command ends.
type invocation struct {
	cluster, mirror, topic string // values of --cluster, --mirror and the first --topic
	direction              sites.Direction
	twoLedgers             bool
	// otherLedger is an in-memory copy of the ledger of the cluster that was not chosen as the destination. It is nil unless
	// chooseDestination had to read that ledger.
	otherLedger *ledger.View
	cleanups    []func()
}

// invocationKey is the context key under which the state of a command's run, the [invocation], is stored.
type invocationKey struct{}

func invocationOf(ctx context.Context) *invocation {
	if ctx != nil {
		if s, ok := ctx.Value(invocationKey{}).(*invocation); ok {
			return s
		}
	}
	return &invocation{}
}

// beginInvocation stores a new invocation in the context of cmd. The returned function runs the invocation's cleanup functions.
func beginInvocation(cmd *cobra.Command) (end func()) {
	s := &invocation{}
	if f := cmd.Flag("cluster"); f != nil {
		s.cluster = f.Value.String()
	}
	if f := cmd.Flag("mirror"); f != nil {
		s.mirror = f.Value.String()
	}
	if topics, _ := cmd.Flags().GetStringArray("topic"); len(topics) > 0 { // some commands have no --topic flag
		s.topic = topics[0]
	}
	cmd.SetContext(context.WithValue(cmd.Context(), invocationKey{}, s))
	return func() {
		for _, end := range slices.Backward(s.cleanups) {
			end()
		}
	}
}

// addClusterFlag adds --cluster to each command below cmd that acts on a single cluster.
func addClusterFlag(cmd *cobra.Command) {
	for _, c := range cmd.Commands() {
		addClusterFlag(c)
		if c.Flag("config") != nil && !slices.Contains([]string{"init", "serve", "check", "peer", "switch", "lift", "forget"}, c.Name()) {
			c.Flags().String("cluster", "", "the cluster that counts as the destination; by default the verb chooses")
		}
	}
}

// chooseDestination chooses the cluster that the command treats as the destination. That is the cluster given with --cluster, or else the
// cluster that the rule r selects. The result is the configuration for mirroring into the chosen cluster.
func chooseDestination(ctx context.Context, c *config.Config, r defaultCluster) (*config.Config, error) {
	s := invocationOf(ctx)
	i := int(sites.Second)
	names := c.ClusterNames()
	var err error
	switch {
	case s.cluster != "":
		i, err = c.ClusterIndex(s.cluster)
		if err != nil {
			return nil, &usageError{fmt.Errorf("--cluster: %w", err)}
		}
	case !c.TwoWay(): // Lockstep mirrors in one direction only, so only the configured destination has a ledger.
	case r == noDefaultCluster:
		return nil, &usageError{fmt.Errorf("each cluster has a ledger: add --cluster %s or --cluster %s", names[0], names[1])}
	default:
		at, views, err := clusterInUse(ctx, c, cmp.Or(c.MirrorNamed(s.mirror), &c.Mirrors[0]).Name)
		if err != nil {
			return nil, err
		}
		i = int(at)
		if r == clusterWithoutClients {
			i = int(at.Other())
		}
		s.otherLedger = views[1-i]
	}
	s.direction = sites.Direction{From: names[1-i], To: names[i]}
	s.twoLedgers = c.TwoWay()
	if c.HasClusterNames() && len(c.Mirrors[0].Waves) > 0 {
		s.direction.Whole = c.Mirrors[0].Name
	}
	return c.MirroringInto(i), nil
}

// secondLedgerTimeout applies when a command reads both clusters' ledgers in parallel. Once one ledger has been read, it limits the wait
// for the remaining ledger.
const secondLedgerTimeout = 5 * time.Second

func clusterInUse(ctx context.Context, c *config.Config, mirror string) (_ sites.Cluster, views [2]*ledger.View, _ error) {
	ctx, cancel := transit.WithTimeout(ctx, ledgerReadTimeout)
	defer cancel()
	var errs [2]error
	var reading transit.Meter
	var oneRead sync.Once
	var wg sync.WaitGroup
	for i := range views {
		wg.Go(func() {
			opts, _, err := brokerlogin.Destination(network.Of(ctx), c.MirroringInto(i).Destination)
			var v *ledger.View
			if err == nil {
				v, err = ledger.ReadOnce(transit.Observe(ctx, reading.Moved), ledger.ViewOptions{
					Client: opts,
					Logger: slog.New(slog.DiscardHandler),
				})
			}
			errs[i] = err
			if err == nil {
				errs[i] = v.ClientLocation(mirror).Err
				views[i] = v
				oneRead.Do(func() {
					secondCtx, end := transit.WithTimeout(ctx, secondLedgerTimeout)
					wait := reading.Await(secondCtx)
					context.AfterFunc(secondCtx, func() {
						wait.End()
						end()
						cancel()
					})
				})
			}
		})
	}
	wg.Wait()
	states := ledger.SwitchStates(mirror, views)
	later, ok := states.Later()
	switch {
	case errs[0] != nil && errs[1] != nil:
		return 0, views, fmt.Errorf("neither cluster's ledger can be read: %w", errors.Join(errs[:]...))
	case !ok:
		return 0, views, problem.Errorf("both clusters take writes: %s says how to end that, and --cluster names the one to act on",
			problem.Run("status"))
	}
	return states.ClientsPer(later), views, nil
}

// sourceOptions returns the options for a Kafka client of a mirror's source. That client sees the same offsets as the applications on the
// source.
func sourceOptions(ctx context.Context, c *config.Config, m *config.Mirror) ([]kgo.Opt, error) {
	if c.TwoWay() {
		return startLocalProxy(ctx, config.Destination{Bootstrap: m.Source.Bootstrap, TLS: m.Source.TLS, SASL: m.Source.SASL})
	}
	opts, _, err := brokerlogin.Source(network.Of(ctx), m.Source)
	return opts, err
}

// localProxyTimeout limits how long [startLocalProxy] waits for the first read of a cluster's ledger. The limit is needed because the
// cluster may be lost.
const localProxyTimeout = 30 * time.Second

// startLocalProxy starts a proxy for cluster d inside this process, and returns the options for a Kafka client of that proxy. The proxy
// runs until the command ends.
func startLocalProxy(ctx context.Context, d config.Destination) ([]kgo.Opt, error) {
	opts, end, err := app.EmbedProxy(ctx, d, localProxyTimeout)
	s := invocationOf(ctx)
	if err == nil {
		s.cleanups = append(s.cleanups, end)
	}
	return opts, err
}
