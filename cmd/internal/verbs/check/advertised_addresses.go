package check

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

const (
	advertisedTimeout = 3 * time.Second
	maxParallelDials  = 64
)

// checkAdvertised connects to the broker addresses that the listeners advertise to clients. An instance can't detect by itself that a load
// balancer or a firewall blocks one of these addresses. A failure is only a warning, because this machine may have other network routes
// than the clients.
//
// sources maps each mirror's name to its source cluster, because the mirror's fronts advertise the source's brokers too. dst and the values
// of sources may be nil.
func (k *checker) checkAdvertised(ctx context.Context, dst *checkedCluster, sources map[string]*checkedCluster) {
	const what = "addresses"
	for i := range k.c.Listeners {
		l := &k.c.Listeners[i]
		where := fmt.Sprintf("listeners[%d]", i)
		src := sources[l.FrontMirror]
		if !dst.hasRunningInstance() && (!k.c.TwoWay() || !src.hasRunningInstance()) {
			k.add(OK, where, what, "they were not tried, because no instance is known to run: check again when one does")
			continue
		}
		addresses := advertisedAddresses(l, dst, src)
		if closed, err := findUnreachable(ctx, addresses); err != nil {
			k.add(Warn, where, what,
				"clients are sent to %v, which this machine can't reach (%v). If they can't either, they can't use the brokers there",
				closed, err).
				adviseWith(afterFullStop, "Let the load balancer, firewalls and DNS pass each address on, "+
					"and restart the instances if the file's listeners have changed")
		} else {
			k.add(OK, where, what, "this machine can connect to what clients are told for %s", plural.Of(len(addresses), "broker"))
		}
	}
}

// hasRunningInstance reports whether the cluster's ledger contains an instance whose lease has not expired. s may be nil.
func (s *checkedCluster) hasRunningInstance() bool {
	return s != nil && s.view != nil && slices.ContainsFunc(s.view.Instances(), func(i *ledger.Instance) bool {
		return time.Now().Before(i.Lease)
	})
}

// advertisedAddresses returns the addresses that a listener advertises for the clusters' brokers. It omits brokers for which the listener
// has no port, because checkBrokerPorts reports them.
func advertisedAddresses(l *config.Listener, clusters ...*checkedCluster) (addresses []string) {
	_, sniPort, _ := net.SplitHostPort(l.Address) // the configuration has been validated
	if l.SNI.AdvertisedPort != 0 {
		sniPort = strconv.Itoa(l.SNI.AdvertisedPort)
	}
	for _, s := range clusters {
		if s == nil {
			continue
		}
		for _, id := range s.meta.Brokers.NodeIDs() {
			if l.SNI != (config.SNI{}) {
				addresses = append(addresses, net.JoinHostPort(fmt.Sprintf(l.SNI.BrokerHost, id), sniPort))
			} else if port, ok := cmp.Or(l.AdvertisedPorts, l.BrokerPorts).Port(id); ok {
				addresses = append(addresses, net.JoinHostPort(l.AdvertisedHost, strconv.Itoa(port)))
			}
		}
	}
	slices.Sort(addresses)
	return slices.Compact(addresses)
}

// findUnreachable returns the addresses that accept no TCP connection, and the error of the first such address. It sends no data, because
// only the clients know which TLS settings and login a load balancer expects.
func findUnreachable(ctx context.Context, addresses []string) (closed []string, _ error) {
	errs := make([]error, len(addresses))
	var g errgroup.Group
	g.SetLimit(maxParallelDials)
	for i, address := range addresses {
		g.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, advertisedTimeout)
			defer cancel()
			c, err := network.Of(ctx).DialContext(ctx, "tcp", address)
			errs[i] = err
			if err == nil {
				c.Close()
			}
			return nil
		})
	}
	_ = g.Wait() // the errors are in errs
	for i, err := range errs {
		if err != nil {
			closed = append(closed, addresses[i])
		}
	}
	return closed, cmp.Or(errs...)
}
