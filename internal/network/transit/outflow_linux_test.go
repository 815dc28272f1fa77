package transit

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTheSystemTellsWhenBytesLeave(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer ln.Close()
	near, err := net.Dial("tcp", ln.Addr().String())
	require.NoError(t, err)
	defer near.Close()
	far, err := ln.Accept()
	require.NoError(t, err)
	defer far.Close()
	const size = 64 << 20
	go func() { _, _ = near.Write(make([]byte, size)) }()

	out := outflowOf(near)
	require.Eventually(t, func() bool {
		last, more := out()
		return more && time.Since(last) > 500*time.Millisecond
	}, time.Minute, 10*time.Millisecond, "the peer reads nothing")
	stood, _ := out()
	_, err = io.CopyN(io.Discard, far, size)
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		last, more := out()
		return !more && last.Sub(stood) > 250*time.Millisecond
	}, time.Minute, 10*time.Millisecond, "the peer has read all")
}
