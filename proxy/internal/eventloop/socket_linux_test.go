package eventloop

import (
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/lockstep-kafka/lockstep/internal/network"
)

func TestTheKernelTellsOfACutLink(t *testing.T) {
	ln, err := network.OS{}.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer ln.Close()
	own := func(c net.Conn, err error) *sockConn {
		require.NoError(t, err)
		sock, err := adopt(c, "test")
		require.NoError(t, err)
		t.Cleanup(sock.Discard)
		return sock
	}
	sender := own(network.OS{}.DialContext(t.Context(), "tcp", ln.Addr().String()))
	receiver := own(ln.Accept())
	require.False(t, Retransmits(sender))

	dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	require.NoError(t, unix.SetsockoptSockFprog(receiver.fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll))
	_, err = sender.writeSome([]byte("request"))
	require.NoError(t, err)
	require.Eventually(t, func() bool { return Retransmits(sender) }, time.Minute, 10*time.Millisecond)

	require.NoError(t, unix.SetsockoptInt(receiver.fd, unix.SOL_SOCKET, unix.SO_DETACH_FILTER, 0))
	require.Eventually(t, func() bool {
		return !Retransmits(sender)
	}, time.Minute, 10*time.Millisecond, "although the receiver reads nothing")
}
