package sockets

import (
	"errors"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Systemd holds the listening sockets that systemd has passed to the process, and the address at which systemd accepts sockets to keep
// across a restart. systemd passes the sockets of a socket unit and those of the service's file descriptor store in the same way
// (sd_listen_fds(3)). The store has the advantage that no unit file must list the ports.
type Systemd struct {
	Sockets []int // file descriptors
	// Notify is the address to which sockets are sent for systemd's file descriptor store (sd_notify(3)). It is empty if there is none.
	Notify string
}

const (
	firstPassed = 3 // SD_LISTEN_FDS_START
	maxSockets  = 1 << 16
)

// FromEnvironment reads systemd's environment variables.
func FromEnvironment() Systemd {
	d := Systemd{Notify: os.Getenv("NOTIFY_SOCKET")}
	if os.Getenv("LISTEN_PID") == strconv.Itoa(os.Getpid()) {
		n, _ := strconv.Atoi(os.Getenv("LISTEN_FDS"))
		for i := range min(n, maxSockets) {
			d.Sockets = append(d.Sockets, firstPassed+i)
		}
	}
	return d
}

// name returns the socket's name in systemd's file descriptor store. The name must not contain a colon.
func (k *socket) name() string { return strings.ReplaceAll(k.addr.String(), ":", "_") }

func (d Systemd) store(k *socket) error {
	return d.notify("FDSTORE=1\nFDNAME="+k.name(), unix.UnixRights(k.fd))
}

func (d Systemd) remove(k *socket) error { return d.notify("FDSTOREREMOVE=1\nFDNAME="+k.name(), nil) }

func (d Systemd) notify(message string, rights []byte) error {
	if d.Notify == "" {
		return nil
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	limit := unix.NsecToTimeval(exchangeTimeout.Nanoseconds())
	if err := unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_SNDTIMEO, &limit); err != nil {
		return err
	}
	for {
		if err := unix.Sendmsg(fd, []byte(message), rights, &unix.SockaddrUnix{Name: d.Notify}, 0); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}
