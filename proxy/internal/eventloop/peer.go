package eventloop

import "time"

// socketOf returns the socket that c uses, or nil if c has no open socket.
func socketOf(c Conn) *sockConn {
	sock, _ := c.(*sockConn)
	if t, ok := c.(*tlsConn); ok {
		sock = t.sock
	}
	if sock == nil || sock.closed {
		return nil
	}
	return sock
}

// Reset closes c like [Conn.Abort], but the peer reads an error instead of the end of the stream.
func Reset(c Conn) {
	if sock := socketOf(c); sock != nil && !sock.closed {
		sock.sysReset()
	}
	c.Abort()
}

// SinceLastByte returns the time since the kernel last received a byte from the peer, whether or not that byte has been read. It returns 0
// if the time is unknown.
func SinceLastByte(c Conn) time.Duration {
	if sock := socketOf(c); sock != nil {
		return sock.sysSinceLastByte()
	}
	return 0
}

// Retransmits reports whether the kernel keeps resending bytes that the peer doesn't acknowledge, as happens when the network link is down.
// It returns false for a peer that merely reads slowly, and if the information is not available.
func Retransmits(c Conn) bool {
	sock := socketOf(c)
	return sock != nil && sock.sysRetransmits()
}
