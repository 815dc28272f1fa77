package eventloop

import "time"

// socketOf returns the open socket below c, or nil.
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

// Reset is like Abort, but the peer reads an error instead of the end of the stream.
func Reset(c Conn) {
	if sock := socketOf(c); sock != nil && !sock.closed {
		sock.sysReset()
	}
	c.Abort()
}

// Silence returns how long ago the kernel has received the peer's last byte, whether that has been read or not. It
// returns 0 if it can't tell.
func Silence(c Conn) time.Duration {
	if sock := socketOf(c); sock != nil {
		return sock.sysSilence()
	}
	return 0
}

// Retransmits reports whether the kernel keeps sending bytes that the peer doesn't acknowledge, as it does into a link that is
// cut. A peer that only reads slowly doesn't count. It returns false if it can't tell.
func Retransmits(c Conn) bool {
	sock := socketOf(c)
	return sock != nil && sock.sysRetransmits()
}
