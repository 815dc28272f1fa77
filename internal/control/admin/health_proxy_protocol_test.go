package admin

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOnlyTheHealthAddressTakesAProxyHeader(t *testing.T) {
	s, err := New(Options{Address: "127.0.0.1:0", HealthAddress: "127.0.0.1:0", Ready: func() error { return nil }})
	require.NoError(t, err)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	wg.Go(func() { _ = s.Run(t.Context()) })
	ask := func(at net.Addr, header string) int {
		c, err := net.Dial("tcp", at.String())
		require.NoError(t, err)
		defer c.Close()
		_, err = io.WriteString(c, header+"GET /readyz HTTP/1.0\r\n\r\n")
		require.NoError(t, err)
		resp, err := http.ReadResponse(bufio.NewReader(c), nil)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		return resp.StatusCode
	}
	const v1, v2 = "PROXY TCP4 127.0.0.2 127.0.0.1 1 2\r\n", "\r\n\r\n\x00\r\nQUIT\n"
	for _, header := range []string{
		"", v1, v2 + "\x20\x00\x00\x00", v2 + "\x21\x11\x00\x0c\x7f\x00\x00\x02\x7f\x00\x00\x01\x00\x01\x00\x02",
	} {
		require.Equal(t, http.StatusOK, ask(s.health.Addr(), header), "%q", header)
	}
	require.Equal(t, http.StatusBadRequest, ask(s.Addr(), v1))
}
