package lab

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"sync/atomic"
)

// Tap is a relay in front of a broker that counts requests, and that can be cut.
type Tap struct {
	requests atomic.Int64
	cut      context.CancelFunc
	running  sync.WaitGroup
}

// Tap relays from the outer address to the inner one, until it is closed or ctx ends.
func (r Relayed) Tap(ctx context.Context) (*Tap, error) {
	ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp", r.Outer)
	if err != nil {
		return nil, err
	}
	ctx, cut := context.WithCancel(ctx)
	t := &Tap{cut: cut}
	t.running.Go(func() {
		<-ctx.Done()
		_ = ln.Close()
	})
	t.running.Go(func() {
		for {
			c, err := ln.Accept()
			if err != nil {
				return
			}
			t.running.Go(func() { t.carry(ctx, c, r.Inner) })
		}
	})
	return t, nil
}

func (t *Tap) carry(ctx context.Context, client net.Conn, to string) {
	broker, err := (&net.Dialer{}).DialContext(ctx, "tcp", to)
	if err != nil {
		_ = client.Close()
		return
	}
	hangUp := func() { _, _ = client.Close(), broker.Close() }
	defer hangUp()
	defer context.AfterFunc(ctx, hangUp)()
	t.running.Go(func() {
		defer hangUp()
		_, _ = io.Copy(client, broker)
	})
	passed := bufio.NewReader(io.TeeReader(client, broker))
	for size := uint32(0); binary.Read(passed, binary.BigEndian, &size) == nil; {
		t.requests.Add(1)
		if _, err := passed.Discard(int(size)); err != nil {
			return
		}
	}
}

// Requests is the number of requests so far.
func (t *Tap) Requests() int64 { return t.requests.Load() }

// Close ends all connections and refuses new ones. It may be called twice.
func (t *Tap) Close() {
	t.cut()
	t.running.Wait()
}
