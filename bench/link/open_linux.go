package link

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// Isolate has a command start in a new network namespace, over which it has all rights.
func Isolate(cmd *exec.Cmd) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET, Setpgid: true, Pdeathsig: syscall.SIGTERM,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}
	return nil
}

// setup has CUBIC, the default of Linux, whatever the machine prefers.
const setup = `link set lo up
address add ` + Here + `/32 dev far
link set far mtu 1500 txqueuelen 30000 up
route add ` + There + ` dev far congctl cubic
`

// Open lays the link, and brings the loopback device up. The process must be [Isolated].
func Open(ctx context.Context) (*Link, error) {
	if !Isolated() {
		return nil, errShared
	}
	device, err := openDevice()
	if err != nil {
		return nil, fmt.Errorf("make the link's device with /dev/net/tun: %w", err)
	}
	ip := exec.CommandContext(ctx, "ip", "-batch", "-")
	ip.Stdin = strings.NewReader(setup)
	out, err := ip.CombinedOutput()
	// Otherwise one peer's connections would begin with what the kernel has learnt from another's.
	err = errors.Join(err, os.WriteFile("/proc/sys/net/ipv4/tcp_no_metrics_save", []byte("1"), 0))
	if err != nil {
		_ = device.Close()
		return nil, fmt.Errorf("set the link up with iproute2: %w\n%s", err, out)
	}
	return start(device), nil
}

func openDevice() (*os.File, error) {
	request, err := unix.NewIfreq("far")
	if err != nil {
		return nil, err
	}
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	// With offloads, the segments of a burst pass as one packet, as they do between the kernel and a network card.
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err := errors.Join(unix.IoctlIfreq(fd, unix.TUNSETIFF, request), unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, unix.TUN_F_CSUM|unix.TUN_F_TSO4)); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), "far"), nil
}
