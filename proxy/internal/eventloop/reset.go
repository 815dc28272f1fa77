package eventloop

import "golang.org/x/sys/unix"

// Reset is like Abort, but the peer reads an error instead of the end of the stream.
func Reset(c Conn) {
	sock, _ := c.(*sockConn)
	if t, ok := c.(*tlsConn); ok {
		sock = t.sock
	}
	if sock != nil && !sock.closed {
		_ = unix.SetsockoptLinger(sock.fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1}) // if it fails, the close is an ordinary one
	}
	c.Abort()
}
