package e2e

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
	"github.com/lockstep-kafka/lockstep/proxy"
)

// If the configuration file has the key clusters, every listener passes clients to the cluster that is in use. So a test reads the other
// cluster through a proxy of its own, as `lockstep verify` does. That proxy reads the ledger, but never writes to it. Tests must not write
// through that proxy.

// readProxy is a Lockstep proxy that runs inside the test's process, in front of one cluster. A test uses it to read mirrored topics on the
// cluster that the clients don't use, to which no front leads.
type readProxy struct {
	cluster *testkafka.Cluster
	ports   *testkafka.Ports
	end     func()
}

// readProxySet holds the proxies through which a test reads a cluster's mirrored topics, at most one for each cluster. Each proxy runs in
// the test's process, and is started on first use.
type readProxySet struct {
	t   testing.TB // the proxies end with this test
	mu  sync.Mutex
	all map[*testkafka.Cluster]*readProxy
}

// CopyAddr returns the address at which a test reads the mirrored topics on the destination.
func (l *Lockstep) CopyAddr() string {
	l.t.Helper()
	if !l.hasClustersKey() || l.atFront || l.setup.Ahead {
		return l.Bootstrap()
	}
	return l.ReadAddr(l.setup.Destination)
}

// ReadAddr returns an address at which a test can read the cluster c through a proxy, whether or not the clients use c.
func (l *Lockstep) ReadAddr(c *testkafka.Cluster) string {
	l.t.Helper()
	addr, err := l.readProxies.addrFor(c)
	l.must(err)
	return addr
}

// RestartReadProxies restarts the proxies behind [Lockstep.ReadAddr]. Without a restart, such a proxy can't serve a cluster that has lost
// its ledger.
func (l *Lockstep) RestartReadProxies() {
	l.t.Helper()
	l.must(l.readProxies.restart())
}

// AtFront returns a handle on the same instance whose comparisons read through the front. Use it after a switch to the standby.
func (l *Lockstep) AtFront() *Lockstep {
	c := *l
	c.atFront = true
	return &c
}

func (ls *readProxySet) addrFor(c *testkafka.Cluster) (string, error) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if k := ls.all[c]; k != nil {
		return k.ports.Addr(0), nil
	}
	ports, err := testkafka.ReservePorts(16)
	if err != nil {
		return "", err
	}
	k := &readProxy{cluster: c, ports: ports, end: func() {}}
	ls.all[c] = k
	return ports.Addr(0), k.start(ls.t.Context())
}

// restart restarts all proxies, so that they lose their state as a restarted instance does.
func (ls *readProxySet) restart() (err error) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, k := range ls.all {
		k.end()
		err = errors.Join(err, k.start(ls.t.Context()))
	}
	return err
}

func (ls *readProxySet) close() {
	for _, k := range ls.all {
		k.end()
		k.ports.Release()
	}
}

func (k *readProxy) start(ctx context.Context) error {
	seeds, log := k.cluster.Seeds(), slog.New(slog.DiscardHandler)
	client := []kgo.Opt{kgo.SeedBrokers(seeds...)}
	view := ledger.NewView(ledger.ViewOptions{Client: client, Logger: log})
	p, err := proxy.New(proxy.Options{
		Listeners: []proxy.Listener{{Address: k.ports.Addr(0), FirstPort: k.ports.First + 1, LastPort: k.ports.First + 15}},
		Bootstrap: seeds, ClientOptions: client, View: view, Logger: log, Loops: 1,
	})
	if err != nil {
		return err
	}
	life, cancel := context.WithCancel(context.WithoutCancel(ctx))
	ctx, fail := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { fail(view.Run(life)) })
	wg.Go(func() { fail(p.Run(life)) })
	k.end = func() { p.Hurry(); cancel(); wg.Wait() }
	err = await.Poll{Every: 50 * time.Millisecond, Limit: waitLimit}.For(ctx, func(ctx context.Context) error {
		if err := view.WaitReady(ctx); err != nil {
			return err
		}
		_, err := oracle.BrokerIDs(ctx, k.ports.Addr(0))
		return err
	})
	if err != nil {
		return fmt.Errorf("look at %s: %w", seeds[0], errors.Join(err, context.Cause(ctx)))
	}
	return nil
}
