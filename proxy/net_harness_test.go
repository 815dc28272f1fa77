package proxy

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"log/slog"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/protocol"
	"github.com/lockstep-kafka/lockstep/proxy/internal/proxytest"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

// testPatience bounds waits for what must happen; no test asserts how long
// something took.
const testPatience = proxytest.WaitLimit

// testProxy runs a Proxy whose clients are connected to broker, whatever
// address they ask for.
func testProxy(t testing.TB, broker string, change func(*Options)) *Proxy {
	t.Helper()
	opts := testOptions(broker)
	if sim, ok := network.Of(t.Context()).(network.Simulated); ok {
		opts.Net = sim
		opts.Dial = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return sim.DialContext(ctx, network, broker)
		}
	}
	if change != nil {
		change(&opts)
	}
	p, err := New(opts)
	require.NoError(t, err)
	runProxy(t, p)
	return p
}

func testOptions(broker string) Options {
	opts := Options{
		Listeners: []Listener{{Address: "127.0.0.1:0", FirstPort: 19100, LastPort: 19099}},
		Bootstrap: []string{"127.0.0.1:1"},
		Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			// Loopback: it ends by itself, however long this machine stands still.
			return (&net.Dialer{}).DialContext(context.WithoutCancel(ctx), network, broker)
		},
		// Nobody is closed for being slow, but where a test asks for it.
		Limits: Limits{DrainTimeout: -1, HandshakeTimeout: testPatience, StalledFrameTimeout: testPatience},
		Logger: slog.New(slog.DiscardHandler),
		Loops:  2,
	}
	if testing.Verbose() {
		opts.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	return opts
}

// runProxy returns a function that stops the proxy and waits; the test's end
// does so as well.
func runProxy(t testing.TB, p *Proxy) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- p.Run(ctx) }()
	var once sync.Once
	stop = func() {
		once.Do(func() {
			cancel()
			require.NoError(t, <-done)
			held, _ := p.pool.Buffered()
			require.Zero(t, held, "bytes still counted as buffered")
			require.Zero(t, p.open.Load())
			require.Zero(t, p.sockets.Load())
			require.Zero(t, p.pool.Connections())
		})
	}
	t.Cleanup(stop)
	return stop
}

// scriptedBroker accepts connections on the test's network and runs script on each. Only real ones are *net.TCPConn.
func scriptedBroker[C net.Conn](t testing.TB, script func(c C)) (addr string) {
	t.Helper()
	ln, err := network.Of(t.Context()).Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var (
		wg    sync.WaitGroup
		mu    sync.Mutex
		conns []net.Conn
	)
	wg.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			mu.Lock()
			conns = append(conns, c)
			mu.Unlock()
			wg.Go(func() {
				defer c.Close()
				script(c.(C))
			})
		}
	})
	t.Cleanup(func() {
		ln.Close()
		mu.Lock()
		for _, c := range conns {
			c.Close()
		}
		mu.Unlock()
		wg.Wait()
	})
	return ln.Addr().String()
}

// serveFrames responds to each frame until the connection ends. The function answer returns the part of the response after the correlation
// id, or nil for no response.
func serveFrames(answer func(h protocol.RequestHeader, frame []byte) []byte) func(c net.Conn) {
	return func(c net.Conn) {
		r := bufio.NewReaderSize(c, 64<<10)
		for {
			frame, err := readFrame(r)
			if err != nil {
				return
			}
			h, _ := protocol.ParseRequestHeader(frame)
			body := answer(h, frame)
			if body == nil {
				continue
			}
			if _, err := c.Write(answerFrame(h.CorrelationID, body)); err != nil {
				return
			}
		}
	}
}

func answerFrame(corr int32, body []byte) []byte {
	b := protocol.AppendFrameSize(nil, 4+len(body))
	b = binary.BigEndian.AppendUint32(b, uint32(corr))
	return append(b, body...)
}

// sumAnswer responds with the request's CRC and length, or not at all to an acks=0 produce.
func sumAnswer(h protocol.RequestHeader, frame []byte) []byte {
	if h.Key == protocol.KeyProduce {
		api, _ := protocol.LookupAPI(h.Key)
		if p, _, err := readProduceHead(frame, len(frame), api.Flexible(h.Version), h.Version); err == nil && p.acks == 0 {
			return nil
		}
	}
	return sumOf(frame)
}

func sumOf(frame []byte) []byte {
	b := binary.BigEndian.AppendUint32(nil, crc32.ChecksumIEEE(frame))
	return binary.BigEndian.AppendUint32(b, uint32(len(frame)))
}

func readFrame(r io.Reader) ([]byte, error) {
	var size [4]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return nil, err
	}
	n := int32(binary.BigEndian.Uint32(size[:]))
	if n < 0 || n > 1<<30 {
		return nil, errors.New("nonsense size")
	}
	frame := make([]byte, n)
	_, err := io.ReadFull(r, frame)
	return frame, err
}

// rawClient is a client that says exactly what it is told.
type rawClient struct {
	halfCloser
	t testing.TB
	r *bufio.Reader
}

// halfCloser is a TCP connection, real or simulated.
type halfCloser interface {
	net.Conn
	CloseWrite() error
}

// SetReadBuffer and SetLinger need a real socket.
func (c *rawClient) SetReadBuffer(n int) error { return c.halfCloser.(*net.TCPConn).SetReadBuffer(n) }
func (c *rawClient) SetLinger(sec int) error   { return c.halfCloser.(*net.TCPConn).SetLinger(sec) }

func dialRaw(t testing.TB, p *Proxy) *rawClient {
	t.Helper()
	c, err := network.Of(t.Context()).DialContext(t.Context(), "tcp", p.Addr().String())
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	require.NoError(t, c.SetDeadline(time.Now().Add(testPatience)))
	return &rawClient{c.(halfCloser), t, bufio.NewReader(c)}
}

func (c *rawClient) send(b []byte) {
	c.t.Helper()
	_, err := c.Write(b)
	require.NoError(c.t, err)
}

// answer reads the next response.
func (c *rawClient) answer() (corr int32, body []byte) {
	c.t.Helper()
	frame, err := readFrame(c.r)
	require.NoError(c.t, err)
	return int32(binary.BigEndian.Uint32(frame)), frame[4:]
}

// ended reads to the end of the stream.
func (c *rawClient) ended() (rest []byte) {
	c.t.Helper()
	rest, err := io.ReadAll(c.r)
	if err != nil {
		var ne net.Error
		require.False(c.t, errors.As(err, &ne) && ne.Timeout(), "connection was not closed")
	}
	return rest
}

// request is a frame with its size.
func request(key, version int16, corr int32, clientID []byte, body []byte) []byte {
	b := protocol.AppendRequestHeader(make([]byte, 4), key, version, corr, clientID)
	b = append(b, body...)
	protocol.AppendFrameSize(b[:0], len(b)-4)
	return b
}

var eventually = await.Poll{Every: 2 * time.Millisecond, Limit: testPatience}.Eventually

// liveView is a view that has always just been read, by the real clock.
type liveView struct{ *proxytest.View }

func (liveView) SyncedSince(t time.Time) (ledger.SyncedView, bool) {
	return ledger.SyncedView{}, time.Now().After(t)
}

// liveHandlers serves the mirror topics of d.
func liveHandlers(d *proxytest.Destination) *virtual.Handlers {
	return virtual.New(virtual.Options{View: liveView{d.View}, Logger: slog.New(slog.DiscardHandler)})
}
