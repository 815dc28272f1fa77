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
	advertisedAtOnce  = 64
)

// advertised connects to the addresses that clients are told for the brokers, because no instance can see what a balancer or
// a firewall in front of it lacks. It only warns, because this machine may have other ways than the clients. sources has the
// cluster that the fronts of each mirror show too. Any side may be nil.
func (k *checker) advertised(ctx context.Context, dst *side, sources map[string]*side) {
	const what = "addresses"
	for i := range k.c.Listeners {
		l := &k.c.Listeners[i]
		where := fmt.Sprintf("listeners[%d]", i)
		src := sources[l.FrontMirror]
		if !dst.served() && (!k.c.TwoWay() || !src.served()) {
			k.add(OK, where, what, "they were not tried, because no instance is known to run: check again when one does")
			continue
		}
		addresses := advertisedBy(l, dst, src)
		if closed, err := unreachable(ctx, addresses); err != nil {
			k.add(Warn, where, what,
				"clients are sent to %v, which this machine can't reach (%v). If they can't either, they can't use the brokers there. "+
					"Let the load balancer, firewalls and DNS pass each address on, "+
					"and restart the instances if the file's listeners have changed", closed, err)
		} else {
			k.add(OK, where, what, "this machine can connect to what clients are told for %s", plural.Of(len(addresses), "broker"))
		}
	}
}

// served reports whether an instance has a lease in the cluster's ledger. s may be nil.
func (s *side) served() bool {
	return s != nil && s.view != nil && slices.ContainsFunc(s.view.Instances(), func(i *ledger.Instance) bool {
		return time.Now().Before(i.Lease)
	})
}

// advertisedBy leaves out the brokers without a port, which another step reports.
func advertisedBy(l *config.Listener, clusters ...*side) (addresses []string) {
	_, sniPort, _ := net.SplitHostPort(l.Address) // the file has been validated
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

// unreachable returns the addresses that take no connection, and the error of the first. It sends nothing, because only
// the clients know which TLS and login a balancer expects.
func unreachable(ctx context.Context, addresses []string) (closed []string, _ error) {
	errs := make([]error, len(addresses))
	var g errgroup.Group
	g.SetLimit(advertisedAtOnce)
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
