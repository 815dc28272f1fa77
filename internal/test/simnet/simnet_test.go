package simnet

import (
	"context"
	"io"
	"net"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/network"
)

var (
	_ network.Simulated = (*Host)(nil)
	_ network.Socket    = (*conn)(nil)
)

// pair is a client at one site, connected to a server at another through a balancer.
type pair struct {
	*testing.T
	n              *Network
	balancer       *Balancer
	client, server *Host
	near, far      net.Conn
}

const balanced = "127.0.0.9:80"

func withPair(t *testing.T, o Options, f func(p *pair)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		o.Latency = time.Millisecond
		n := New(o)
		p := &pair{T: t, n: n, balancer: n.Balancer("127.0.0.9"), client: n.Host("here", "client"), server: n.Host("there", "server")}
		p.balancer.SetUp("127.0.0.2", true)
		l, err := p.server.Listen("tcp", "127.0.0.2:80")
		require.NoError(t, err)
		p.near, err = p.client.DialContext(t.Context(), "tcp", balanced)
		require.NoError(t, err)
		p.far, err = l.Accept()
		require.NoError(t, err)
		f(p)
	})
}

func (p *pair) say(c net.Conn, text string) {
	p.Helper()
	_, err := c.Write([]byte(text))
	require.NoError(p, err)
}

// hear reads for a second.
func (p *pair) hear(c net.Conn, want string, end error) {
	p.Helper()
	require.NoError(p, c.SetReadDeadline(time.Now().Add(time.Second)))
	got, err := io.ReadAll(c)
	require.Equal(p, want, string(got))
	require.ErrorIs(p, err, end)
}

func TestBytesKeepTheirOrderBeyondTheWindow(t *testing.T) {
	withPair(t, Options{Jitter: time.Second}, func(p *pair) {
		want := make([]byte, 3*bufferSize)
		for i := range want {
			want[i] = byte(i / 1001)
		}
		go func() {
			for rest := want; len(rest) > 0; rest = rest[4096:] {
				_, _ = p.near.Write(rest[:4096])
			}
			_ = p.near.Close()
		}()
		got, err := io.ReadAll(p.far)
		require.NoError(p, err)
		require.Equal(p, want, got)
	})
}

func TestALinkThatIsCutOneWay(t *testing.T) {
	withPair(t, Options{}, func(p *pair) {
		p.n.SetLink("here", "server", Link{Down: true})
		p.say(p.near, "late")
		p.say(p.far, "passes")
		p.hear(p.far, "", os.ErrDeadlineExceeded)
		p.hear(p.near, "passes", os.ErrDeadlineExceeded)
		ctx, cancel := context.WithTimeout(p.Context(), time.Minute)
		defer cancel()
		_, err := p.client.DialContext(ctx, "tcp", balanced)
		require.ErrorIs(p, err, context.DeadlineExceeded)
		require.NoError(p, p.near.Close())
		p.n.ResetLinks()
		p.hear(p.far, "late", nil)
	})
}

func TestAKilledHostLosesWhatWasHeldBack(t *testing.T) {
	withPair(t, Options{}, func(p *pair) {
		p.say(p.far, "sent")
		p.server.SetFrozen(true)
		p.say(p.far, "held")
		p.server.Kill()
		p.hear(p.near, "sent", syscall.ECONNRESET)
		_, err := p.client.DialContext(p.Context(), "tcp", balanced)
		require.ErrorIs(p, err, syscall.ECONNREFUSED)
	})
}

func TestAFrozenHostWakesUpWithOldRequests(t *testing.T) {
	withPair(t, Options{}, func(p *pair) {
		p.server.SetFrozen(true)
		p.say(p.near, "old")
		p.hear(p.far, "", os.ErrDeadlineExceeded)
		p.balancer.SetUp("127.0.0.2", false)
		p.hear(p.near, "", syscall.ECONNRESET)
		time.Sleep(time.Second)
		p.server.SetFrozen(false)
		require.True(p, p.far.(network.Socket).Poll().HungUp)
		p.hear(p.far, "old", nil)
	})
}
