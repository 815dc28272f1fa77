package eventloop

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHandshakesTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var computing atomic.Int64
		slow := &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			computing.Add(1)
			<-ctx.Done()
			return nil, ctx.Err()
		}}
		h, clients := make(HandshakeLimiter, 2), make([]net.Conn, 10)
		var wg sync.WaitGroup
		for i := range clients {
			near, far := net.Pipe()
			pipe := NewTLSPipe(far, nil)
			clients[i] = near
			wg.Go(func() { assert.Error(t, h.Run(ctx, tls.Server(pipe, slow), pipe)) })
		}
		synctest.Wait()
		require.Empty(t, h, "silent peers hold no place")
		for _, c := range clients {
			wg.Go(func() { assert.Error(t, tls.Client(c, &tls.Config{ServerName: "front.test"}).HandshakeContext(ctx)) })
		}
		time.Sleep(maxSlotTime / 2)
		require.EqualValues(t, 2, computing.Load())
		time.Sleep(maxSlotTime)
		require.EqualValues(t, 4, computing.Load(), "a callback that blocks keeps no place")
		cancel()
		wg.Wait()
		require.Empty(t, h)
	})
}
