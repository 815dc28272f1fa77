package pipe

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/net/nettest"

	"github.com/lockstep-kafka/lockstep/internal/network"
)

func TestAPipeIsANetConn(t *testing.T) {
	nettest.TestConn(t, func() (a, b net.Conn, stop func(), err error) {
		a, b = New()
		return a, b, func() { a.Close(); b.Close() }, nil
	})
}

func noise(seed byte, n int) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(b) // it never fails
	return b
}

// A writer that has no room for most of the bytes shows where they went.
func TestAWriteFillsTheBufferOfAWaitingReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, loop := New()
		sent, got := noise(1, 5*BufferBytes), make([]byte, 3*BufferBytes)
		var reader sync.WaitGroup
		reader.Go(func() {
			n, err := client.Read(got)
			assert.NoError(t, err)
			assert.Equal(t, len(got), n)
		})
		synctest.Wait()
		n, err := loop.TryWrite(sent[:7], sent[7:4*BufferBytes+1], sent[4*BufferBytes+1:])
		require.NoError(t, err)
		require.Equal(t, len(got)+BufferBytes, n)
		reader.Wait()

		_, err = loop.TryWrite(sent[n:])
		require.ErrorIs(t, err, syscall.EAGAIN)
		require.NoError(t, loop.Close())
		rest, err := io.ReadAll(client)
		require.NoError(t, err)
		require.True(t, bytes.Equal(sent[:n], append(got, rest...)))
	})
}

func TestAReadThatHasEndedGetsNoMoreBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, loop := New()
		require.NoError(t, client.SetDeadline(time.Now().Add(time.Minute)))
		old := make([]byte, 4)
		_, err := client.Read(old)
		require.ErrorIs(t, err, os.ErrDeadlineExceeded)

		_, err = loop.TryWrite([]byte("late"))
		require.NoError(t, err)
		require.Equal(t, make([]byte, 4), old)
		require.NoError(t, client.SetDeadline(time.Time{}))
		_, err = io.ReadFull(client, old)
		require.NoError(t, err)
		require.Equal(t, "late", string(old))
	})
}

// echo sends back what it reads, in pieces of random sizes. Like an event loop, it acts only on what Poll says, and otherwise
// sleeps until it is notified.
func echo(t *testing.T, s network.Socket, r *rand.Rand) {
	defer s.Close()
	woken := make(chan struct{}, 1)
	s.Notify(func() {
		select {
		case woken <- struct{}{}:
		default:
		}
	})
	var out []byte
	for eof := false; !eof || len(out) > 0; {
		switch ev := s.Poll(); {
		case ev.Write && len(out) > 0:
			cut := r.IntN(len(out))
			n, err := s.TryWrite(out[:cut], out[cut:])
			out = out[n:]
			if !assert.NoError(t, err) {
				return
			}
		case ev.Read && len(out) == 0:
			out = make([]byte, anySize(r))
			n, err := s.TryRead(out)
			out, eof = out[:n], n == 0
			if !assert.NoError(t, err) {
				return
			}
		default:
			<-woken
		}
	}
}

func anySize(r *rand.Rand) int { return 1 + r.IntN(1<<r.IntN(20)) }

// A lost notification shows as a deadlock.
func TestEveryByteArrivesOnceAndInOrder(t *testing.T) {
	for seed := range byte(20) {
		synctest.Test(t, func(t *testing.T) {
			random := func(user uint64) *rand.Rand { return rand.New(rand.NewPCG(uint64(seed), user)) }
			client, loop := New()
			sent := noise(seed, 2<<20)
			var others sync.WaitGroup
			defer others.Wait()
			others.Go(func() { echo(t, loop, random(0)) })
			others.Go(func() {
				for rest, r := sent, random(1); len(rest) > 0; {
					n, err := client.Write(rest[:min(len(rest), anySize(r))])
					rest = rest[n:]
					if !assert.NoError(t, err) {
						break
					}
				}
				assert.NoError(t, client.CloseWrite())
			})
			var got []byte
			for r := random(2); ; {
				time.Sleep(time.Duration(r.IntN(2))) // after a sleep, the others wait for this reader
				b := make([]byte, anySize(r))
				n, err := client.Read(b)
				got = append(got, b[:n]...)
				if errors.Is(err, io.EOF) {
					break
				}
				require.NoError(t, err)
			}
			require.True(t, bytes.Equal(sent, got), "seed %d", seed)
		})
	}
}

func TestTheWaysToEnd(t *testing.T) {
	for name, c := range map[string]struct {
		end         func(network.Socket)
		read, write error
	}{
		"CloseWrite": {end: func(s network.Socket) { _ = s.CloseWrite() }},
		"Close":      {end: func(s network.Socket) { s.Close() }, write: syscall.EPIPE},
		"Reset":      {end: network.Socket.Reset, read: syscall.ECONNRESET, write: syscall.EPIPE},
	} {
		t.Run(name, func(t *testing.T) {
			stays, goes := New()
			require.Equal(t, network.Events{Write: true}, stays.Poll())
			_, err := goes.Write([]byte("last"))
			require.NoError(t, err)
			notified := false
			stays.Notify(func() { notified = true })

			c.end(goes)
			require.True(t, notified)
			require.Equal(t, network.Events{Read: true, Write: true, HungUp: true, Failed: c.write != nil}, stays.Poll())
			got, err := io.ReadAll(stays)
			require.Equal(t, "last", string(got))
			require.ErrorIs(t, err, c.read)
			_, err = stays.Write([]byte("answer"))
			require.ErrorIs(t, err, c.write)
			if err != nil {
				require.ErrorAs(t, err, new(*os.SyscallError), "franz-go tries again only after such an error")
			}

			require.NoError(t, stays.Close())
			_, err = stays.Read(make([]byte, 1))
			require.ErrorIs(t, err, net.ErrClosed)
		})
	}
}
