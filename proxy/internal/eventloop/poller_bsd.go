//go:build darwin || dragonfly || freebsd || netbsd || openbsd

package eventloop

import (
	"github.com/panjf2000/gnet/v2/pkg/netpoll"
	"github.com/panjf2000/gnet/v2/pkg/queue"
)

// poller waits for an event loop's socket events on macOS and the BSDs. It wraps the gnet library's poller, which blocks in kevent.
// poller_linux.go explains the cost of blocking in a system call.
type poller struct{ *netpoll.Poller }

func openPoller() (*poller, error) {
	p, err := netpoll.OpenPoller()
	return &poller{p}, err
}

// Trigger queues task for Polling to run. Any goroutine may call it.
func (p *poller) Trigger(task func() error) error {
	return p.Poller.Trigger(queue.HighPriority, func(any) error { return task() }, nil)
}

// Polling calls event for each socket event and runs queued tasks, until a task ends the loop.
func (p *poller) Polling(event func(fd int, ev netpoll.IOEvent, flags netpoll.IOFlags) error) error {
	return p.Poller.Polling(event)
}
