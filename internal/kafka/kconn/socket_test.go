package kconn

import (
	"bytes"
	"crypto/rand"
	"io"
	"net"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// socketPair has a small send buffer, so that writes end in the middle of a slice.
func socketPair(t *testing.T) (ours net.Conn, theirs *net.TCPConn) {
	ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	defer ln.Close()
	c, err := net.DialTCP("tcp", nil, ln.Addr().(*net.TCPAddr))
	require.NoError(t, err)
	theirs, err = ln.AcceptTCP()
	require.NoError(t, err)
	t.Cleanup(func() { c.Close(); theirs.Close() })
	require.NoError(t, c.SetWriteBuffer(100<<10))
	return newSocket(c), theirs
}

func TestSocketCarriesEveryByte(t *testing.T) {
	want := make([]byte, 3<<20)
	_, _ = rand.Read(want)
	for _, piece := range []int{97, 100_003, len(want)} {
		ours, theirs := socketPair(t)
		got := make(chan []byte, 1)
		go func() {
			var all bytes.Buffer
			_, _ = io.Copy(struct{ io.Writer }{&all}, newSocket(theirs))
			got <- all.Bytes()
		}()
		n, err := writeAll(ours, append(slices.AppendSeq(net.Buffers{nil}, slices.Chunk(want, piece)), nil))
		require.NoError(t, err)
		require.EqualValues(t, len(want), n)
		ours.Close()
		require.True(t, bytes.Equal(want, <-got))
	}
}

// The count decides whether a Produce has an unknown outcome.
func TestSocketCountsWhatWasSentBeforeAnError(t *testing.T) {
	ours, theirs := socketPair(t)
	go func() {
		_, _ = theirs.Read(make([]byte, 1))
		_ = ours.SetDeadline(time.Unix(1, 0))
	}()
	sent, err := writeAll(ours, net.Buffers{make([]byte, 32<<20)})
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	more, err := writeAll(ours, net.Buffers{{1}})
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	require.Zero(t, more)
	ours.Close()
	rest, err := io.Copy(io.Discard, theirs)
	require.NoError(t, err)
	require.Equal(t, 1+rest, sent)
}

func TestSocketReset(t *testing.T) {
	ours, theirs := socketPair(t)
	require.NoError(t, theirs.SetLinger(0))
	theirs.Close()
	n, err := ours.Read(make([]byte, 1))
	require.Zero(t, n)
	require.ErrorIs(t, err, syscall.ECONNRESET)
}
