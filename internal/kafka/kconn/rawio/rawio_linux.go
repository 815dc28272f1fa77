package rawio

import (
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Read is read(2).
func Read(fd int, p []byte) (int, error) {
	if raceDetector { // use an ordinary system call, so that the race detector observes the write to p
		return syscall.Read(fd, p)
	}
	return result(syscall.RawSyscall(syscall.SYS_READ, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(p))), uintptr(len(p))))
}

// Write is write(2).
func Write(fd int, p []byte) (int, error) { return Writev(fd, [][]byte{p}) }

// These constants limit the size of a write that is made as a raw system call, without notifying Go's scheduler. The garbage collector
// can't stop a goroutine during such a call, so the call must be short.
const (
	maxBytes   = 1 << 20
	maxBuffers = 32
)

// Writev is writev(2). It normally makes a raw system call, which doesn't notify Go's scheduler. If the write exceeds maxBytes or
// maxBuffers, it makes an ordinary system call instead.
func Writev(fd int, bufs [][]byte) (int, error) {
	var iov [maxBuffers]syscall.Iovec
	size := 0
	for i, b := range bufs {
		size += len(b)
		if size > maxBytes || i == len(iov) {
			return unix.Writev(fd, bufs)
		}
		iov[i].Base = unsafe.SliceData(b)
		iov[i].SetLen(len(b))
	}
	return result(syscall.RawSyscall(syscall.SYS_WRITEV, uintptr(fd), uintptr(unsafe.Pointer(&iov)), uintptr(len(bufs))))
}

// EpollNow is epoll_wait(2) without a wait.
func EpollNow(set int, events []unix.EpollEvent) (int, error) {
	return result(syscall.RawSyscall6(syscall.SYS_EPOLL_PWAIT, uintptr(set),
		uintptr(unsafe.Pointer(unsafe.SliceData(events))), uintptr(len(events)), 0, 0, 0))
}

func result(n, _ uintptr, errno syscall.Errno) (int, error) {
	if errno != 0 {
		return -1, errno
	}
	return int(n), nil
}
