package transit

import (
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

func outflowOf(nc net.Conn) outflow {
	s, ok := nc.(syscall.Conn)
	if _, tcp := nc.LocalAddr().(*net.TCPAddr); !ok || !tcp {
		return nil
	}
	raw, err := s.SyscallConn()
	if err != nil {
		return nil
	}
	return func() (last time.Time, more bool) {
		_ = raw.Control(func(fd uintptr) { // ignore the error, because a closed socket sends nothing
			if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
				// Use the older of two times: the last send and the last acknowledgement. A send alone shows no progress, because TCP also
				// retransmits data over a broken link. Nor does an acknowledgement alone, because a peer that reads nothing still
				// acknowledges probes.
				last = time.Now().Add(-time.Duration(max(info.Last_data_sent, info.Last_ack_recv)) * time.Millisecond)
				more = info.Unacked > 0 || info.Notsent_bytes > 0
			}
		})
		return last, more
	}
}
