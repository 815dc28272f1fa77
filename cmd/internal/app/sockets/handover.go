package sockets

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// A handover of the listening sockets uses one connection from the new process to the old process:
//
//  1. The old process sends msgSocket with each descriptor, then msgEnd.
//  2. The new process prepares itself, and sends its instance id and a newline. If it fails before that, the old process continues as if
//     nothing had happened.
//  3. The old process ends its work and closes the connection.
//  4. The new process begins to accept connections.
//
// So the two processes never work at the same time, and may share an instance id.
const (
	msgSocket = 'S'
	msgEnd    = 'E'

	exchangeTimeout = 10 * time.Second
)

// fetchFromPredecessor receives the old process's sockets, unless they have been received already. The caller must hold s.mu.
func (s *Set) fetchFromPredecessor() error {
	if s.predecessor != nil {
		return nil
	}
	c, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: s.o.Handover})
	if err != nil {
		return err
	}
	_ = c.SetReadDeadline(time.Now().Add(exchangeTimeout))
	fds, err := receive(c)
	s.offered = adopt(fds)
	if err != nil {
		closeAll(&s.offered)
		_ = c.Close()
		return err
	}
	s.predecessor = c
	return c.SetReadDeadline(time.Time{})
}

func receive(c *net.UnixConn) (fds []int, _ error) {
	kind := make([]byte, 1)
	oob := make([]byte, unix.CmsgSpace(4))
	for len(fds) < maxSockets {
		_, n, _, _, err := c.ReadMsgUnix(kind, oob)
		if err != nil || kind[0] == msgEnd {
			return fds, err
		}
		msgs, err := unix.ParseSocketControlMessage(oob[:n])
		if err != nil || len(msgs) != 1 {
			break
		}
		got, err := unix.ParseUnixRights(&msgs[0])
		fds = append(fds, got...)
		if err != nil || kind[0] != msgSocket {
			break
		}
	}
	return fds, errors.New("what listens there is not Lockstep")
}

// HasPredecessor reports whether Listen has received sockets from an old process that is still serving.
func (s *Set) HasPredecessor() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.predecessor != nil
}

// EndPredecessor tells the old process to end, and waits until that process has ended or ctx ends. If there is no old process, it returns
// at once.
func (s *Set) EndPredecessor(ctx context.Context, instance string) {
	s.mu.Lock()
	c := s.predecessor
	s.predecessor = nil
	s.mu.Unlock()
	if c == nil {
		return
	}
	defer func() { _ = c.Close() }()
	defer context.AfterFunc(ctx, func() { _ = c.Close() })()
	if ctx.Err() == nil {
		// An error means that the old process has gone already.
		_, _ = io.WriteString(c, instance+"\n")
		_, _ = io.Copy(io.Discard, c)
	}
}

// AwaitSuccessor offers the sockets to new processes until one is ready to take over, and returns the new process's instance id. The caller
// must then end its work and call Close. ok is false if ctx has ended, or if there is no handover socket.
func (s *Set) AwaitSuccessor(ctx context.Context) (instance string, ok bool) {
	if s.o.Handover == "" {
		return "", false
	}
	ln, err := listenPrivately(s.o.Handover)
	if err != nil {
		s.log.Warn("no new process can take the listening sockets over: give --handover a short path in a folder that this user can write",
			"path", s.o.Handover, "err", err)
		return "", false
	}
	defer func() { _ = ln.Close() }()
	defer context.AfterFunc(ctx, func() { _ = ln.Close() })()
	for ctx.Err() == nil {
		c, err := ln.AcceptUnix()
		if err != nil { // The listener is closed, or the process has run out of descriptors.
			backoff.Sleep(ctx, 100*time.Millisecond)
			continue
		}
		instance, err := s.offer(ctx, c)
		if err == nil || ctx.Err() != nil {
			// The new process is ready, or this process is shutting down anyway. In both cases the connection stays open, so that the new
			// process waits until Close is called.
			s.mu.Lock()
			s.successor = c
			s.mu.Unlock()
			return instance, err == nil
		}
		s.log.Warn("a new process asked for the listening sockets and ended before it was ready: this one goes on", "err", err)
		_ = c.Close()
	}
	return "", false
}

// HasSuccessor reports whether a new process has received the sockets and is waiting for Close.
func (s *Set) HasSuccessor() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.successor != nil
}

func (s *Set) offer(ctx context.Context, c *net.UnixConn) (instance string, _ error) {
	_ = c.SetWriteDeadline(time.Now().Add(exchangeTimeout))
	if err := s.send(c); err != nil {
		return "", err
	}
	defer context.AfterFunc(ctx, func() { _ = c.SetReadDeadline(time.Unix(1, 0)) })()
	line, err := bufio.NewReader(c).ReadSlice('\n')
	if err != nil {
		return "", err
	}
	return string(line[:len(line)-1]), nil
}

func (s *Set) send(c *net.UnixConn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range s.sockets {
		if _, _, err := c.WriteMsgUnix([]byte{msgSocket}, unix.UnixRights(k.fd), nil); err != nil {
			return err
		}
	}
	_, err := c.Write([]byte{msgEnd})
	return err
}

// listenPrivately listens on a Unix socket at path, and replaces any earlier socket there. Any process that connects to this Unix socket is
// sent Lockstep's listening TCP sockets, so only the current OS user may connect. To ensure that from the start, the socket is created in a
// private folder, and is moved to path after its mode has been set.
func listenPrivately(path string) (*net.UnixListener, error) {
	if info, err := os.Lstat(path); err == nil && info.Mode().Type() != fs.ModeSocket {
		return nil, fmt.Errorf("%s exists and is not a socket", path)
	}
	dir, err := os.MkdirTemp(filepath.Dir(path), ".")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	made := filepath.Join(dir, "s")
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: made})
	if err != nil {
		return nil, err
	}
	ln.SetUnlinkOnClose(false)
	err = os.Chmod(made, 0o600)
	if err == nil {
		err = os.Rename(made, path)
	}
	if err != nil {
		_ = ln.Close()
		return nil, err
	}
	return ln, nil
}
