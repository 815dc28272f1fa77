package seating

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
)

func TestSeatsLeaveConnectionsToClients(t *testing.T) {
	addr := fakekafka.Start(t, kfake.NumBrokers(1)).ListenAddrs()[0]
	// with returns a client that has 40 idle connections. A client of the proxy has been turned away, and further dials get dialErr.
	with := func(dialErr error) *coordinatorClient {
		var unanswered atomic.Uint64
		dialer := &kconn.Dialer{UnansweredClients: unanswered.Load}
		dialer.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
			if unanswered.Load() > 0 && dialErr != nil {
				return nil, dialErr
			}
			return fakekafka.Dial(t)(ctx, network, addr)
		}
		m := New(Options{Dialer: dialer.Init()})
		t.Cleanup(m.Close)
		for range 40 {
			conn, err := dialer.Dial(t.Context(), addr)
			require.NoError(t, err)
			require.True(t, m.to.keepIdle(conn))
		}
		unanswered.Add(1)
		return m.to
	}
	for _, other := range []error{nil, errors.New("no route")} {
		c := with(other)
		c.makeRoomForClients(t.Context())
		require.Len(t, c.idle[addr], 40, "the limit is not the cause")
	}

	c := with(syscall.ECONNRESET)
	c.makeRoomForClients(t.Context())
	require.Empty(t, c.idle[addr])
	require.Equal(t, maxConcurrentSeats/2, c.allowed())

	c = with(nil)
	first := c.idle[addr][0]
	c.limitTo(maxConcurrentRequests)
	require.Len(t, c.idle[addr], maxConcurrentRequests)
	require.True(t, first.Closed())
	require.False(t, c.keepIdle(first))
}
