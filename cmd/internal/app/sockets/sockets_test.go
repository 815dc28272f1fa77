package sockets

import (
	"context"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/lockstep-kafka/lockstep/internal/test/leaktest"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

func freePorts(t *testing.T) *testkafka.Ports {
	p, err := testkafka.ReservePorts(2)
	require.NoError(t, err)
	t.Cleanup(p.Release)
	return p
}

func open(t *testing.T, o Options) *Set {
	s := Open(o, slog.New(slog.DiscardHandler))
	t.Cleanup(s.Close)
	return s
}

func listen(t *testing.T, s *Set, addr string) net.Listener {
	t.Helper()
	ln, err := s.Listen("tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { _ = ln.Close() })
	return ln
}

// connect dials now; the result checks that a listener gets this connection.
func connect(t *testing.T, addr string) (arrives func(net.Listener)) {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	require.NoError(t, err)
	return func(ln net.Listener) {
		got, err := ln.Accept()
		require.NoError(t, err)
		require.Equal(t, c.LocalAddr().String(), got.RemoteAddr().String())
		require.NoError(t, c.Close())
		require.NoError(t, got.Close())
	}
}

func TestPortStaysOpen(t *testing.T) {
	s, addr := open(t, Options{}), freePorts(t).Addr(0)
	ln := listen(t, s, addr)
	_, err := s.Listen("tcp", addr)
	require.ErrorIs(t, err, syscall.EADDRINUSE)
	require.NoError(t, ln.Close())
	arrives := connect(t, addr)
	ln = listen(t, s, addr)
	arrives(ln)
	s.Release()
	require.NoError(t, ln.Close())
	_, err = net.Dial("tcp", addr)
	require.ErrorIs(t, err, syscall.ECONNREFUSED)
}

// The test plays systemd's file descriptor store.
func TestStore(t *testing.T) {
	ports, path := freePorts(t), filepath.Join(t.TempDir(), "n")
	store, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path})
	require.NoError(t, err)
	defer func() { _ = store.Close() }()
	var stored []int
	message := func() string {
		text, oob := make([]byte, 100), make([]byte, 100)
		n, m, _, _, err := store.ReadMsgUnix(text, oob)
		require.NoError(t, err)
		msgs, _ := unix.ParseSocketControlMessage(oob[:m])
		for i := range msgs {
			fds, _ := unix.ParseUnixRights(&msgs[i])
			stored = append(stored, fds...)
		}
		return string(text[:n])
	}
	old := open(t, Options{Systemd: Systemd{Notify: path}})
	require.NoError(t, listen(t, old, ports.Addr(0)).Close())
	require.NoError(t, listen(t, old, ports.Addr(1)).Close())
	old.FinishListening()
	require.True(t, old.KeptBySystemd())
	require.Regexp(t, `^FDSTORE=1\nFDNAME=127.0.0.1_\d+$`, message())
	second := message()[len("FDSTORE=1"):]
	old.Close()

	arrives := connect(t, ports.Addr(0))
	next := open(t, Options{Systemd: Systemd{Notify: path, Sockets: stored}})
	arrives(listen(t, next, ports.Addr(0)))
	next.FinishListening()
	require.Equal(t, "FDSTOREREMOVE=1"+second, message(), "the port that is no longer configured")
}

func TestHandover(t *testing.T) {
	ports, o := freePorts(t), Options{Handover: filepath.Join(t.TempDir(), "h")}
	old := open(t, o)
	ln := listen(t, old, ports.Addr(0))
	_, err := open(t, o).Listen("tcp", ports.Addr(0))
	require.ErrorContains(t, err, "no process hands it over")
	successor := make(chan string)
	go func() { id, _ := old.AwaitSuccessor(t.Context()); successor <- id }()
	require.Eventually(t, func() bool {
		info, err := os.Stat(o.Handover)
		return err == nil && info.Mode().Perm() == 0o600
	}, time.Minute, time.Millisecond)

	unrelated := open(t, o)
	listen(t, unrelated, ports.Addr(1))
	require.False(t, unrelated.HasPredecessor())

	failed := open(t, o)
	require.NoError(t, listen(t, failed, ports.Addr(0)).Close())
	failed.Close()
	connect(t, ports.Addr(0))(ln)

	next := open(t, o)
	taken := listen(t, next, ports.Addr(0))
	relieved, done := context.WithCancel(t.Context())
	go func() { defer done(); next.EndPredecessor(t.Context(), "next") }()
	require.Equal(t, "next", <-successor)
	require.NoError(t, ln.Close())
	old.Release()
	arrives := connect(t, ports.Addr(0))
	require.NoError(t, relieved.Err(), "the new process waits for the old one's end")
	old.Close()
	<-relieved.Done()
	arrives(taken)
}

func TestOtherFileStays(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lockstep.yaml")
	require.NoError(t, os.WriteFile(path, []byte("mine"), 0o600))
	_, ok := open(t, Options{Handover: path}).AwaitSuccessor(t.Context())
	require.False(t, ok)
	got, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, "mine", string(got))
}
