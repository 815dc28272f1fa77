package relay

import (
	"io"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/test/leaktest"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

// server reads a connection's request to its end, and then responds with its name and the request.
func server(t *testing.T, name string) (addr string, requests <-chan string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	heard := make(chan string, 16)
	var wg sync.WaitGroup
	t.Cleanup(func() { _ = l.Close(); wg.Wait() })
	wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			wg.Go(func() {
				request, _ := io.ReadAll(c)
				heard <- string(request)
				_, _ = c.Write(append([]byte(name), request...))
				_ = c.Close()
			})
		}
	})
	return l.Addr().String(), heard
}

// ask returns the response to "?". A connection that is cut gets none.
func ask(c net.Conn) string {
	defer func() { _ = c.Close() }()
	_, _ = c.Write([]byte("?"))
	_ = c.(*net.TCPConn).CloseWrite()
	answer, _ := io.ReadAll(c)
	return string(answer)
}

func TestAnAddressMovesAndGoesDown(t *testing.T) {
	a, _ := server(t, "a")
	b, _ := server(t, "b")
	var r Relay
	addr, err := r.Listen(t, "127.0.0.1:0", a)
	require.NoError(t, err)
	through := func() string {
		c, err := net.Dial("tcp", addr)
		require.NoError(t, err)
		return ask(c)
	}
	require.Equal(t, "a?", through())
	r.SetServers(a, b)
	require.ElementsMatch(t, []string{"a?", "b?"}, []string{through(), through()})
	r.SetDown(true)
	require.Empty(t, through())
	r.SetDown(false)
	r.SetServers(b)
	require.Equal(t, "b?", through())
}

func TestADialerLosesResponsesAndIsCut(t *testing.T) {
	addr, requests := server(t, "a")
	var r Relay
	defer r.Close()
	r.DropResponses(true)
	c, err := r.Socket(t.Context(), "tcp", addr)
	require.NoError(t, err)
	require.Empty(t, ask(c))
	require.Equal(t, "?", <-requests)

	c, err = r.Dial(t.Context(), "tcp", addr)
	require.NoError(t, err)
	r.SetDown(true)
	require.Empty(t, ask(c))
	_, err = r.Dial(t.Context(), "tcp", addr)
	require.ErrorIs(t, err, ErrDown)
}
