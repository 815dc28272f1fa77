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

// poller waits for an event loop's socket events on Linux. It has its own epoll set, but doesn't block in epoll_wait. Instead, it waits in
// the Go runtime's poller until the set's fd becomes readable.
//
// A goroutine that blocks in epoll_wait keeps its processor (P) until the runtime's monitor takes it away, which can take 20 ms. With one
// loop per processor, idle loops could occupy all processors. The process's other sockets, such as the mirror's, would not be served for
// that long.
type poller struct {
	set  int      // fd of the epoll set
	file *os.File // the epoll set, as a file that the runtime can poll
	wait syscall.RawConn
	wake int // an eventfd in the set, by which Trigger wakes the loop

	mu    sync.Mutex
	tasks []func() error
}

// pollEvents is the maximum number of events that one epoll_wait returns.
const pollEvents = 256

// maxBusyPolls is the number of consecutive polls with events after which a loop counts as busy. A busy loop polls with ordinary system
// calls instead of [rawio]'s raw calls, so that the Go runtime can preempt the loop.
const maxBusyPolls = 8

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
	if err == nil { // SetReadDeadline fails if the runtime can't poll the file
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
		return nil // an earlier call has already woken the loop
	}
	one := [8]byte{1}
	for {
		switch _, err := rawio.Write(p.wake, one[:]); {
		case err == nil, errors.Is(err, unix.EAGAIN): // the eventfd is readable, so the loop will wake up
			return nil
		case !errors.Is(err, unix.EINTR):
			return os.NewSyscallError("write", err)
		}
	}
}

// Polling calls event for each socket event and runs queued tasks, until a task returns an error.
func (p *poller) Polling(event func(fd int, ev netpoll.IOEvent, flags netpoll.IOFlags) error) error {
	var events [pollEvents]unix.EpollEvent
	var n, busy int
	var failed error
	// The Go runtime watches the epoll set in edge-triggered mode. No event is missed, because the runtime prepares its wait before it
	// calls poll. The runtime parks the goroutine only if poll finds no event.
	poll := func(uintptr) bool {
		for {
			busy++
			if busy < maxBusyPolls {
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
		if err := p.wait.Read(poll); err != nil {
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
			if err := p.runTasks(); err != nil {
				return err
			}
		}
	}
}

func (p *poller) runTasks() error {
	var count [8]byte
	_, _ = rawio.Read(p.wake, count[:]) // reset the eventfd first, so that a later Trigger wakes the loop again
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
