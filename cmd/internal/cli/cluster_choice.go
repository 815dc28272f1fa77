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

// In an installation at two sites, each verb acts on one cluster as its destination. This file chooses that cluster.

// role says which cluster a verb takes unless --cluster names one.
type role int

const (
	following role = iota // the one without clients
	inUse
	named // --cluster is required
)

// sitting is what one run of a verb has learned about the clusters, and what it must end afterwards.
type sitting struct {
	cluster, mirror, topic string // of the flags
	way                    sites.Direction
	twoLedgers             bool
	other                  *ledger.View // of the cluster that was not chosen; nil unless the choice has read it
	ends                   []func()
}

type sittingKey struct{}

func sittingOf(ctx context.Context) *sitting {
	if ctx != nil {
		if s, ok := ctx.Value(sittingKey{}).(*sitting); ok {
			return s
		}
	}
	return &sitting{}
}

// sit gives cmd a sitting, and returns the function that ends it.
func sit(cmd *cobra.Command) (end func()) {
	s := &sitting{}
	if f := cmd.Flag("cluster"); f != nil {
		s.cluster = f.Value.String()
	}
	if f := cmd.Flag("mirror"); f != nil {
		s.mirror = f.Value.String()
	}
	if topics, _ := cmd.Flags().GetStringArray("topic"); len(topics) > 0 { // some verbs have no such flag
		s.topic = topics[0]
	}
	cmd.SetContext(context.WithValue(cmd.Context(), sittingKey{}, s))
	return func() {
		for _, end := range slices.Backward(s.ends) {
			end()
		}
	}
}

// clusterFlags adds --cluster to the verbs that act on one cluster.
func clusterFlags(cmd *cobra.Command) {
	for _, c := range cmd.Commands() {
		clusterFlags(c)
		if c.Flag("config") != nil && !slices.Contains([]string{"init", "serve", "check", "peer", "switch", "lift", "forget"}, c.Name()) {
			c.Flags().String("cluster", "", "the cluster that counts as the destination; by default the verb chooses")
		}
	}
}

// half returns the configuration in which the chosen cluster is the destination.
func half(ctx context.Context, c *config.Config, r role) (*config.Config, error) {
	s := sittingOf(ctx)
	i := int(sites.Second)
	names := c.ClusterNames()
	var err error
	switch {
	case s.cluster != "":
		i, err = c.ClusterIndex(s.cluster)
		if err != nil {
			return nil, &usageError{fmt.Errorf("--cluster: %w", err)}
		}
	case !c.TwoWay(): // there is only one ledger
	case r == named:
		return nil, &usageError{fmt.Errorf("each cluster has a ledger: add --cluster %s or --cluster %s", names[0], names[1])}
	default:
		at, views, err := clusterInUse(ctx, c, cmp.Or(c.MirrorNamed(s.mirror), &c.Mirrors[0]).Name)
		if err != nil {
			return nil, err
		}
		i = int(at)
		if r == following {
			i = int(at.Other())
		}
		s.other = views[1-i]
	}
	s.way = sites.Direction{From: names[1-i], To: names[i]}
	s.twoLedgers = c.TwoWay()
	if c.HasClusterNames() && len(c.Mirrors[0].Waves) > 0 {
		s.way.Whole = c.Mirrors[0].Name
	}
	return c.MirroringInto(i), nil
}

// secondLedgerWait is how long a verb waits for the other ledger, once it has read one.
const secondLedgerWait = 5 * time.Second

func clusterInUse(ctx context.Context, c *config.Config, mirror string) (_ sites.Cluster, views [2]*ledger.View, _ error) {
	ctx, cancel := transit.WithTimeout(ctx, ledgerWait)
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
					late, end := transit.WithTimeout(ctx, secondLedgerWait)
					wait := reading.Await(late)
					context.AfterFunc(late, func() {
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

// sourceOptions returns the options of a client of a mirror's source, which sees the offsets that clients see there.
func sourceOptions(ctx context.Context, c *config.Config, m *config.Mirror) ([]kgo.Opt, error) {
	if c.TwoWay() {
		return look(ctx, config.Destination{Bootstrap: m.Source.Bootstrap, TLS: m.Source.TLS, SASL: m.Source.SASL})
	}
	opts, _, err := brokerlogin.Source(network.Of(ctx), m.Source)
	return opts, err
}

// lookWait bounds the first read of a ledger for [app.EmbedProxy]. The cluster may be lost.
const lookWait = 30 * time.Second

func look(ctx context.Context, d config.Destination) ([]kgo.Opt, error) {
	opts, end, err := app.EmbedProxy(ctx, d, lookWait)
	s := sittingOf(ctx)
	if err == nil {
		s.ends = append(s.ends, end)
	}
	return opts, err
}
