//go:build long

package e2e_test

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/relay"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/proxy"
)

// movingAddress stands for a DNS name or a load balancer. It is a proxy without a ledger, which changes nothing but the
// brokers' addresses.
type movingAddress struct {
	t     *testing.T
	ports *testkafka.Ports
	way   *relay.Relay // to the brokers
	end   context.CancelFunc
	wg    sync.WaitGroup
}

func newMovingAddress(t *testing.T, to string) *movingAddress {
	t.Helper()
	ports, err := testkafka.ReservePorts(4)
	require.NoError(t, err)
	t.Cleanup(ports.Release)
	m := &movingAddress{t: t, ports: ports}
	m.point(to)
	t.Cleanup(m.close)
	return m
}

func (m *movingAddress) bootstrap() string { return m.ports.Addr(0) }

func (m *movingAddress) point(to string) {
	m.way = new(relay.Relay)
	p, err := proxy.New(proxy.Options{
		Listeners: []proxy.Listener{
			{Address: m.bootstrap(), AdvertisedHost: "127.0.0.1", FirstPort: m.ports.First + 1, LastPort: m.ports.First + 3},
		},
		Bootstrap: []string{to},
		Dial:      m.way.Socket,
		Loops:     1,
		Limits:    proxy.Limits{DrainTimeout: -1},
		Logger:    slog.New(slog.DiscardHandler),
	})
	require.NoError(m.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	m.end = cancel
	m.wg.Go(func() { assert.NoError(m.t, p.Run(ctx)) })
}

// fail loses the responses to what clients send until written says that some of it has arrived, and then closes the ports.
func (m *movingAddress) fail(written func() bool) {
	m.way.DropResponses(true)
	time.Sleep(500 * time.Millisecond) // earlier responses reach their clients
	require.Eventually(m.t, written, time.Minute, 50*time.Millisecond)
	m.close()
}

func (m *movingAddress) close() {
	m.end()
	m.wg.Wait()
	m.way.Close()
}
