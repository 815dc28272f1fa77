package admin

import (
	"bufio"
	"errors"
	"net"

	"github.com/pires/go-proxyproto"
)

// proxyProtocolListener is a listener for health checks whose connections may begin with a PROXY protocol header. Some load balancers send
// this header with their health checks if they send it with client connections. The address in the header is ignored.
type proxyProtocolListener struct{ net.Listener }

func (l proxyProtocolListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &proxyProtocolConn{Conn: c}, nil
}

// proxyProtocolConn is a connection that skips an optional PROXY protocol header before the HTTP request. The header is read in the first
// Read and not in Accept, so that the server's deadline applies and a silent peer delays no other connection.
type proxyProtocolConn struct {
	net.Conn
	r *bufio.Reader
}

func (c *proxyProtocolConn) Read(b []byte) (int, error) {
	if c.r == nil {
		c.r = bufio.NewReader(c.Conn)
		if _, err := proxyproto.Read(c.r); err != nil && !errors.Is(err, proxyproto.ErrNoProxyProtocol) {
			return 0, err
		}
	}
	return c.r.Read(b)
}
