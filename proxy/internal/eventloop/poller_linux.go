package eventloop

import (
	"errors"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/panjf2000/gnet/v2/pkg/netpoll"
	"golang.org/x/sys/unix"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn/rawio"
)

// poller is an epoll set that waits in the Go runtime's poller, where the set is a file that becomes readable.
//
// A goroutine that blocks in epoll_wait keeps its processor (P) until the runtime's monitor takes it away, which can
// take 20 ms. With one loop per processor, idle loops could hold them all. The process's other sockets, such as the
// mirror's, would not be served for that long.
type poller struct {
	set  int      // the epoll set
	file *os.File // the same
	wait syscall.RawConn
	wake int // an eventfd in the set

	mu    sync.Mutex
	tasks []func() error
}

// pollEvents is the most events that one epoll_wait returns.
const pollEvents = 256

// After busyLooks without a pause, a loop makes ordinary system calls, so that the runtime preempts it ([rawio]).
const busyLooks = 8

func openPoller() (*poller, error) {
	set, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("epoll_create1", err)
	}
	if err := unix.SetNonblock(set, true); err != nil { // os.NewFile polls only non-blocking files
		_ = unix.Close(set)
		return nil, os.NewSyscallError("fcntl", err)
	}
	p := &poller{set: set, file: os.NewFile(uintptr(set), "epoll"), wake: -1}
	err = p.file.SetReadDeadline(time.Time{})
	if err == nil { // else the runtime can't wait for it
		p.wait, err = p.file.SyscallConn()
	}
	if err == nil {
		p.wake, err = unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC)
	}
	if err == nil {
		err = p.control(unix.EPOLL_CTL_ADD, p.wake, unix.EPOLLIN)
	}
	if err != nil {
		return nil, errors.Join(err, p.Close())
	}
	return p, nil
}

// Close may be called only after Polling has returned and after the last Trigger.
func (p *poller) Close() error {
	var err error
	if p.wake >= 0 {
		err = os.NewSyscallError("close", unix.Close(p.wake))
	}
	return errors.Join(err, p.file.Close())
}

// Trigger queues task for Polling, which runs tasks in order. Any goroutine may call it.
func (p *poller) Trigger(task func() error) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.tasks = append(p.tasks, task)
	if len(p.tasks) > 1 {
		return nil // an earlier call has sent the wake-up
	}
	one := [8]byte{1}
	for {
		switch _, err := rawio.Write(p.wake, one[:]); {
		case err == nil, errors.Is(err, unix.EAGAIN): // it is readable
			return nil
		case !errors.Is(err, unix.EINTR):
			return os.NewSyscallError("write", err)
		}
	}
}

// Polling hands out events and runs tasks until a task returns an error.
func (p *poller) Polling(event func(fd int, ev netpoll.IOEvent, flags netpoll.IOFlags) error) error {
	var events [pollEvents]unix.EpollEvent
	var n, busy int
	var failed error
	// The runtime watches the set edge-triggered. It arms the wait first, and parks the goroutine only if look then
	// finds no event.
	look := func(uintptr) bool {
		for {
			busy++
			if busy < busyLooks {
				n, failed = rawio.EpollNow(p.set, events[:])
			} else {
				n, failed = unix.EpollWait(p.set, events[:], 0)
			}
			if n == 0 {
				busy = 0
			}
			if !errors.Is(failed, unix.EINTR) {
				return n > 0 || failed != nil
			}
		}
	}
	for {
		if err := p.wait.Read(look); err != nil {
			return err
		}
		if failed != nil {
			return os.NewSyscallError("epoll_wait", failed)
		}
		woken := false
		for i := range events[:n] {
			if fd := int(events[i].Fd); fd != p.wake {
				if err := event(fd, events[i].Events, 0); err != nil {
					return err
				}
				continue
			}
			woken = true
		}
		if woken {
			if err := p.run(); err != nil {
				return err
			}
		}
	}
}

// run runs the queued tasks.
func (p *poller) run() error {
	var count [8]byte
	_, _ = rawio.Read(p.wake, count[:]) // reset first, so that a later Trigger wakes the loop again
	p.mu.Lock()
	tasks := p.tasks
	p.tasks = nil
	p.mu.Unlock()
	for _, task := range tasks {
		if err := task(); err != nil {
			return err
		}
	}
	return nil
}

func (p *poller) control(op, fd int, events uint32) error {
	return os.NewSyscallError("epoll_ctl", unix.EpollCtl(p.set, op, fd, &unix.EpollEvent{Fd: int32(fd), Events: events}))
}

// Add starts to watch fd for events.
func (p *poller) Add(fd int, events uint32) error { return p.control(unix.EPOLL_CTL_ADD, fd, events) }

func (p *poller) Change(fd int, events uint32) error {
	return p.control(unix.EPOLL_CTL_MOD, fd, events)
}

func (p *poller) Delete(fd int) error {
	return os.NewSyscallError("epoll_ctl", unix.EpollCtl(p.set, unix.EPOLL_CTL_DEL, fd, nil))
}
