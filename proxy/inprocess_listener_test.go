package proxy

import (
	"bytes"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/eventloop"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
)

func TestTheCopyOfProtectedPartitionsWaitsForNoMemory(t *testing.T) {
	proxytest.LeakCheck(t)
	opts := testOptions(scriptedBroker(t, hugeAnswers(1<<20, 0)))
	opts.Limits.Memory = 32 << 20
	p, err := New(opts)
	require.NoError(t, err)
	p.budget.patience = time.Hour
	runProxy(t, p)
	asks := func(level priority.Level) net.Conn {
		in := &inProcess{route: &route{cluster: p.destination.cluster, handler: asksWhole()}, ids: &sync.Map{}, level: level}
		c, err := p.admitInProcess(acceptedConn{listener: &listener{p: p, inProcess: in}, brokerID: bootstrap, name: "mirror"})
		require.NoError(t, err)
		require.NoError(t, c.SetDeadline(time.Now().Add(time.Minute)))
		_, err = c.Write(request(protocol.KeyListOffsets, 1, 1, nil, nil))
		require.NoError(t, err)
		return c
	}
	answered := func(c net.Conn) {
		_, err := io.CopyN(io.Discard, c, 1<<20)
		require.NoError(t, err)
		require.NoError(t, c.Close())
	}
	p.budget.force(16 << 20)
	backlog := asks(priority.Ordinary)
	eventually(t, "the backlog waits", func() bool { return p.budget.waiting.Load() == 1 })
	answered(asks(priority.Protected))
	require.EqualValues(t, 1, p.budget.waiting.Load())
	p.budget.release(16 << 20)
	answered(backlog)
}

// The mirror stops reading when its own memory is used up. The rest of the response must then stay in the broker's socket.
func TestTheProxyDoesNotReadAheadForItsOwnClient(t *testing.T) {
	proxytest.LeakCheck(t)
	const size = 16 << 20
	p := testProxy(t, scriptedBroker(t, hugeAnswers(size, 0)), nil)
	asks := func() net.Conn {
		in := &inProcess{route: &route{cluster: p.destination.cluster, handler: asksWhole()}, ids: &sync.Map{}}
		a := acceptedConn{listener: &listener{p: p, inProcess: in}, brokerID: bootstrap, name: "mirror"}
		var err error
		a.upstream, err = p.dialAddr(t.Context(), nil, "broker:9092", true)
		require.NoError(t, err)
		c, err := p.admitInProcess(a)
		require.NoError(t, err)
		require.NoError(t, c.SetDeadline(time.Now().Add(testPatience)))
		_, err = c.Write(request(protocol.KeyFetch, 4, 1, nil, nil))
		require.NoError(t, err)
		eventually(t, "the pipe is full", func() bool { held, _ := p.pool.Buffered(); return held >= eventloop.ChunkBytes })
		return c
	}

	slow := asks()
	answer, err := readFrame(slow)
	require.NoError(t, err)
	want := make([]byte, 1<<20)
	pattern(want, 0)
	require.True(t, bytes.Equal(bytes.Repeat(want, size/len(want)), answer[4:]))
	require.NoError(t, slow.Close())
	_, peak := p.pool.Buffered()
	require.LessOrEqual(t, peak, int64(eventloop.ReadBufferBytes+eventloop.ChunkBytes))

	require.NoError(t, asks().Close())
	eventually(t, "a client that leaves in the middle of an answer ends its session", func() bool { return p.pool.Connections() == 0 })
}
