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

// With clusters, every listener shows the cluster that has the clients. So a test looks at the other one as `lockstep verify`
// does, through a proxy of its own that follows the ledger and takes no part in it. Nothing may be written there.

// look is such a proxy.
type look struct {
	cluster *testkafka.Cluster
	ports   *testkafka.Ports
	end     func()
}

// looks are the proxies that a Lockstep's test has asked for so far.
type looks struct {
	t   testing.TB // they end with it
	mu  sync.Mutex
	all map[*testkafka.Cluster]*look
}

// Copy is the address at which a test reads what is mirrored into the destination.
func (l *Lockstep) Copy() string {
	l.t.Helper()
	if !l.paired() || l.atFront || l.setup.Ahead {
		return l.Bootstrap()
	}
	return l.Look(l.setup.Destination)
}

// Look returns an address for readers of one of the two clusters, whether that has the clients or not.
func (l *Lockstep) Look(c *testkafka.Cluster) string {
	l.t.Helper()
	addr, err := l.looks.at(c)
	l.must(err)
	return addr
}

// LookAnew restarts those proxies, which can't follow a cluster that has lost its ledger.
func (l *Lockstep) LookAnew() {
	l.t.Helper()
	l.must(l.looks.renew())
}

// AtFront is the same Lockstep, whose comparisons read at its front. It is for the time after a switch to the standby.
func (l *Lockstep) AtFront() *Lockstep {
	c := *l
	c.atFront = true
	return &c
}

func (ls *looks) at(c *testkafka.Cluster) (string, error) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if k := ls.all[c]; k != nil {
		return k.ports.Addr(0), nil
	}
	ports, err := testkafka.ReservePorts(16)
	if err != nil {
		return "", err
	}
	k := &look{cluster: c, ports: ports, end: func() {}}
	ls.all[c] = k
	return ports.Addr(0), k.start(ls.t.Context())
}

// renew makes the proxies forget all that they knew, like an instance that starts again.
func (ls *looks) renew() (err error) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, k := range ls.all {
		k.end()
		err = errors.Join(err, k.start(ls.t.Context()))
	}
	return err
}

func (ls *looks) close() {
	for _, k := range ls.all {
		k.end()
		k.ports.Release()
	}
}

func (k *look) start(ctx context.Context) error {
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
	err = await.Poll{Every: 50 * time.Millisecond, Limit: patience}.For(ctx, func(ctx context.Context) error {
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
