package admin

import (
	"bufio"
	"errors"
	"net"

	"github.com/pires/go-proxyproto"
)

// proxied accepts connections that may begin with a header of the PROXY protocol. Some balancers send one with their health
// checks if they do with their clients. The address in it is used for nothing.
type proxied struct{ net.Listener }

func (l proxied) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &proxiedConn{Conn: c}, nil
}

// proxiedConn skips the header in its first Read, so the server's deadline applies, and a silent peer delays no other.
type proxiedConn struct {
	net.Conn
	r *bufio.Reader
}

func (c *proxiedConn) Read(b []byte) (int, error) {
	if c.r == nil {
		c.r = bufio.NewReader(c.Conn)
		if _, err := proxyproto.Read(c.r); err != nil && !errors.Is(err, proxyproto.ErrNoProxyProtocol) {
			return 0, err
		}
	}
	return c.r.Read(b)
}
