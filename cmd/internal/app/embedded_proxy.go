package app

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/logins/brokerlogin"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/proxy"
)

// EmbedProxy starts a proxy without a port inside this process, and returns the options for a Kafka client that connects through it. Such a
// client sees the cluster's mirrored topics as applications do. Lockstep's command line needs this in an installation at two sites, because
// no listener there leads to the standby. Call end after closing the Kafka clients.
func EmbedProxy(ctx context.Context, d config.Destination, timeout time.Duration) (opts []kgo.Opt, end func(), err error) {
	on := network.Of(ctx)
	log := slog.New(slog.DiscardHandler)
	direct, sec, err := brokerlogin.Destination(on, d)
	if err != nil {
		return nil, nil, err
	}
	view := ledger.NewView(ledger.ViewOptions{Client: direct, Logger: log})
	p, err := proxy.New(proxy.Options{Bootstrap: d.Bootstrap, ClientOptions: direct, Net: on, View: view, Logger: log, Loops: 1})
	if err != nil {
		return nil, nil, err
	}
	life, cancel := context.WithCancel(context.WithoutCancel(ctx))
	ctx, fail := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	wg.Go(func() { fail(view.Run(life)) })
	wg.Go(func() { _ = p.Run(life) }) // Run fails only if the proxy can't start.
	end = func() {
		p.Hurry()
		cancel()
		wg.Wait()
	}
	ctx, stop := transit.WithTimeout(ctx, timeout)
	defer stop()
	err = view.WaitReady(ctx)
	if err == nil {
		d.TLS = config.TLS{}
		opts, _, err = brokerlogin.Destination(proxyNet{on, p.Dialer(sec.TLSFor())}, d)
	}
	if err != nil {
		end()
		return nil, nil, errors.Join(fmt.Errorf("read the ledger at %s", d.Bootstrap[0]), err)
	}
	return opts, end, nil
}
