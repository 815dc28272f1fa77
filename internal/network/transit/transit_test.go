package transit_test

import (
	"context"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

const (
	patience = 3 * time.Second
	rate     = 100_000
	size     = 60 * rate // more than the socket's buffer
)

// slowPeer reads a request and sends a response. Each takes a minute.
func slowPeer(t *bubble.T) (*transit.Conn, *simnet.Network) {
	n := simnet.New(simnet.Options{Latency: time.Millisecond})
	n.SetLink(simnet.Anywhere, simnet.Anywhere, simnet.Link{Rate: rate})
	ln, err := n.Host("far", "peer").Listen("tcp", "127.0.0.1:9092")
	require.NoError(t, err)
	defer ln.Close()
	near, err := n.Host("near", "own").DialContext(t.Context(), "tcp", "127.0.0.1:9092")
	require.NoError(t, err)
	far, err := ln.Accept()
	require.NoError(t, err)
	go func() {
		b := make([]byte, size)
		if _, err := io.ReadFull(far, b); err == nil {
			_, _ = far.Write(b)
		}
	}()
	c := transit.Wrap(near)
	t.Cleanup(func() { c.Close(); far.Close() })
	return c, n
}

func exchange(c net.Conn) error {
	b := make([]byte, size)
	_ = c.SetDeadline(time.Now().Add(patience))
	_, err := c.Write(b)
	if err == nil {
		_, err = io.ReadFull(c, b)
	}
	return err
}

func TestASlowTransferOutlastsItsTimeouts(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c, _ := slowPeer(t)
		outer, cancel := transit.WithTimeout(t.Context(), patience)
		defer cancel()
		ctx, cancel := transit.WithTimeout(outer, patience)
		defer cancel()
		defer c.Await(ctx).End()
		began := time.Now()
		require.NoError(t, exchange(c))
		require.NoError(t, ctx.Err())
		require.Greater(t, time.Since(began), 2*time.Minute)
	})
}

// The link is cut during the write, while the request leaves the socket's buffer, and during the response.
func TestSilenceIsNoticedWithinTheTimeout(t *testing.T) {
	for _, cut := range []time.Duration{0, 10 * time.Second, 50 * time.Second, 90 * time.Second} {
		bubble.Test(t, func(t *bubble.T) {
			c, n := slowPeer(t)
			ctx, cancel := transit.WithTimeout(t.Context(), patience)
			defer cancel()
			defer c.Await(ctx).End()
			child, cancel := context.WithCancel(ctx)
			defer cancel()
			silent := time.Now().Add(cut)
			time.AfterFunc(cut, func() { n.SetLink(simnet.Anywhere, simnet.Anywhere, simnet.Link{Down: true}) })
			require.ErrorIs(t, exchange(c), os.ErrDeadlineExceeded)
			require.Positive(t, time.Since(silent))
			<-child.Done()
			require.Equal(t, context.DeadlineExceeded, child.Err())
			require.LessOrEqual(t, time.Since(silent), patience)
		})
	}
}

func TestProgressUndoesNoCancellation(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c, _ := slowPeer(t)
		require.NoError(t, c.SetDeadline(time.Now()))
		for range 3 {
			c.Received()
			time.Sleep(time.Second)
		}
		_, err := c.Write([]byte{1})
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)

		parent, fail := context.WithCancelCause(t.Context())
		ctx, cancel := transit.WithTimeout(parent, patience)
		defer cancel()
		done := ctx.Done()
		fail(io.EOF)
		<-done
		require.Equal(t, context.Canceled, ctx.Err())
		require.Equal(t, io.EOF, context.Cause(ctx))
	})
}

func TestResponsesToRetriesAreNoProgress(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		c, _ := slowPeer(t)
		ctx, cancel := transit.WithTimeoutCause(t.Context(), patience, io.EOF)
		defer cancel()
		defer c.Await(ctx).End()
		for range 4 {
			require.NoError(t, c.SetReadDeadline(time.Now().Add(patience)))
			time.Sleep(time.Second)
			c.Received()
		}
		require.Equal(t, io.EOF, context.Cause(ctx))
	})
}
