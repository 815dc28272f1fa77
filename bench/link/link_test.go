package link

import (
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func segment(from, to, payload string) []byte {
	ip, tcp := make([]byte, 12), make([]byte, 32)
	ip[0] = 0x45
	ip[9] = 6
	tcp[12] = 8 << 4
	return slices.Concat(make([]byte, offloadHeader), ip, net.ParseIP(from).To4(), net.ParseIP(to).To4(), tcp, []byte(payload))
}

func TestAPacketComesBackLaterFromTheOtherSide(t *testing.T) {
	kernel, device := net.Pipe()
	l := start(device)
	defer l.Close()
	l.SetRoundTrip(40 * time.Millisecond)
	sent := time.Now()
	for _, p := range [][]byte{{1}, make([]byte, 100), segment(Here, There, "hello")} {
		_, err := kernel.Write(p)
		require.NoError(t, err)
	}
	got := make([]byte, largestPacket)
	n, err := kernel.Read(got)
	require.NoError(t, err)
	require.Equal(t, segment(There, Here, "hello"), got[:n])
	require.GreaterOrEqual(t, time.Since(sent), 20*time.Millisecond)
	require.EqualValues(t, len("hello"), l.Carried())
}
