//go:build darwin || dragonfly || freebsd || netbsd || openbsd

package eventloop

import (
	"time"

	"github.com/panjf2000/gnet/v2/pkg/netpoll"
	"github.com/panjf2000/gnet/v2/pkg/socket"
	"golang.org/x/sys/unix"
)

// registration is the set of events, read and write, for which a socket is currently registered with the poller.
type registration uint8

const (
	regRead registration = 1 << iota
	regWrite
)

// updatePoller registers the socket for the events that the connection now waits for.
//
// gnet's kqueue poller can add both filters and remove the write filter, but it can't remove the read filter. kqueue drops all filters of
// an fd that is closed. So to pause reading, updatePoller duplicates the fd and closes the original.
func (c *sockConn) updatePoller() error {
	var want registration
	if c.wantRead() {
		want |= regRead
	}
	if c.out.n > 0 {
		want |= regWrite
	}
	p := c.l.poller.Poller
	if c.reg&regRead != 0 && want&regRead == 0 {
		fd, err := socket.Dup(c.fd)
		if err != nil {
			return err
		}
		if err := unix.SetNonblock(fd, true); err != nil {
			_ = unix.Close(fd)
			return err
		}
		delete(c.l.conns, c.fd)
		_ = unix.Close(c.fd)
		c.fd = fd
		c.reg = 0
		c.l.conns[fd] = c
	}
	pa := &netpoll.PollAttachment{FD: c.fd}
	if c.reg&regWrite != 0 && want&regWrite == 0 {
		c.reg &^= regWrite
		if err := p.ModRead(pa, false); err != nil { // only deletes the write filter
			return err
		}
	}
	if add := want &^ c.reg; add&regRead != 0 {
		if err := p.AddRead(pa, false); err != nil {
			return err
		}
	}
	if add := want &^ c.reg; add&regWrite != 0 {
		if err := p.AddWrite(pa, false); err != nil {
			return err
		}
	}
	c.reg = want
	return nil
}

func (c *sockConn) unregister() { c.reg = 0 } // closing the fd removes it from the kqueue

// peerClosed always returns false, because on these systems only a read could detect that the peer has closed.
func peerClosed(int) bool { return false }

func sinceLastByte(int) time.Duration { return 0 }

func retransmits(int) bool { return false }
