package conns

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
	"github.com/lockstep-kafka/lockstep/mirror/internal/coalesce"
)

// lookupConns limits the concurrent look-ups of one priority at one broker, and the idle connections to it. Thousands of
// partitions that start together take turns.
const lookupConns = 16

// Pool lends connections for look-ups and re-reads. After a failed dial, all callers get that error for a moment
// instead of dialling again.
type Pool struct {
	*stock
	questions coalesce.Lines[questionKind, *question]
	lent      map[turns]chan struct{} // a token for each connection in use; the stock's mu guards it
}

// stock holds the connections that are not lent.
type stock struct {
	d   *kconn.Dialer
	way atomic.Int64 // see Way

	mu     sync.Mutex
	closed bool
	idle   map[string][]*kconn.Conn
	least  map[string]int // the fewest idle ones at an address since the last Trim
	down   map[string]downUntil
	offers map[string]versions  // those of the newest connection to an address
	spare  map[string]spareConn // opened ahead for the first fetcher
}

// versions is [kconn.Conn.Version].
type versions func(key, lo, hi int16) (int16, error)

// turns names the look-ups that wait for each other.
type turns struct {
	addr  string
	level priority.Level
}

type spareConn struct {
	c  *kconn.Conn
	at time.Time
}

type downUntil struct {
	at  time.Time
	err error
}

// downFor is how long the error of a failed dial is reused.
const downFor = 200 * time.Millisecond

// NewPool returns an empty pool that connects through d.
func NewPool(d *kconn.Dialer) *Pool {
	return poolOf(&stock{
		d:      d,
		offers: map[string]versions{},
		least:  map[string]int{},
		idle:   map[string][]*kconn.Conn{},
		down:   map[string]downUntil{},
		spare:  map[string]spareConn{},
	})
}

// Beside returns a pool that lends the same connections, and is closed together with p. The look-ups of the two never wait
// for each other.
func (p *Pool) Beside() *Pool { return poolOf(p.stock) }

func poolOf(s *stock) *Pool {
	p := &Pool{stock: s, lent: map[turns]chan struct{}{}}
	p.questions.Linger = sharedLinger
	return p
}

// turn waits until a connection to addr may be lent. done ends the turn.
func (p *Pool) turn(ctx context.Context, addr string) (done func(), err error) {
	k := turns{addr, priority.Of(ctx)}
	p.mu.Lock()
	lent := p.lent[k]
	if lent == nil {
		lent = make(chan struct{}, lookupConns)
		p.lent[k] = lent
	}
	p.mu.Unlock()
	select {
	case lent <- struct{}{}:
		return func() { <-lent }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (p *Pool) get(ctx context.Context, addr string) (*kconn.Conn, error) {
	p.mu.Lock()
	if l := p.idle[addr]; len(l) > 0 {
		c := l[len(l)-1]
		p.idle[addr] = l[:len(l)-1]
		p.least[addr] = min(p.least[addr], len(l)-1)
		p.mu.Unlock()
		return c, nil
	}
	if d, ok := p.down[addr]; ok {
		if time.Now().Before(d.at) {
			p.mu.Unlock()
			return nil, d.err
		}
		delete(p.down, addr)
	}
	p.mu.Unlock()
	c, err := p.d.Dial(ctx, addr)
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		p.offers[addr] = c.Version
	} else if ctx.Err() == nil {
		p.down[addr] = downUntil{time.Now().Add(downFor), err}
		delete(p.offers, addr)
	}
	return c, err
}

// Way returns the shortest round trip of the connection that was lent last, or 0.
func (p *Pool) Way() time.Duration { return time.Duration(p.way.Load()) }

// Warm opens two connections to addr ahead of time: one for look-ups, and a spare one for the first fetcher.
func (p *Pool) Warm(ctx context.Context, addr string) {
	var both sync.WaitGroup
	both.Go(func() {
		if done, err := p.turn(ctx, addr); err == nil {
			defer done()
			if c, err := p.get(ctx, addr); err == nil { // the first real request reports any error
				p.put(c)
			}
		}
	})
	if c, err := p.d.Dial(ctx, addr); err == nil {
		p.mu.Lock()
		if _, there := p.spare[addr]; !there && !p.closed {
			p.spare[addr] = spareConn{c, time.Now()}
			c = nil
		}
		p.mu.Unlock()
		if c != nil {
			c.Close()
		}
	}
	both.Wait()
}

// spareFor is how long a spare connection is trusted, because brokers close idle ones.
const spareFor = 30 * time.Second

// TakeSpare hands over the spare connection to addr, or returns nil.
func (p *Pool) TakeSpare(addr string) *kconn.Conn {
	p.mu.Lock()
	s, ok := p.spare[addr]
	delete(p.spare, addr)
	p.mu.Unlock()
	switch {
	case !ok:
		return nil
	case s.c.Closed() || time.Since(s.at) > spareFor:
		s.c.Close()
		return nil
	}
	return s.c
}

func (p *Pool) put(c *kconn.Conn) {
	if c == nil || c.Closed() {
		return
	}
	p.way.Store(int64(c.RTT()))
	p.mu.Lock()
	if !p.closed && len(p.idle[c.Addr()]) < lookupConns {
		p.idle[c.Addr()] = append(p.idle[c.Addr()], c)
		c = nil
	}
	p.mu.Unlock()
	if c != nil {
		c.Close()
	}
}

// Trim closes the connections that nobody has needed since its last call, but for one to each address. It closes the spare ones
// that are too old as well.
func (p *Pool) Trim() {
	var needless []*kconn.Conn
	p.mu.Lock()
	for addr, l := range p.idle {
		n := max(min(p.least[addr], len(l)-1), 0) // the first ones have lain there longest
		needless = append(needless, l[:n]...)
		p.idle[addr] = slices.Clone(l[n:])
		p.least[addr] = len(l) - n
	}
	for addr, s := range p.spare {
		if time.Since(s.at) > spareFor {
			needless = append(needless, s.c)
			delete(p.spare, addr)
		}
	}
	p.mu.Unlock()
	for _, c := range needless {
		c.Close()
	}
}

// Close closes the unused connections. A lent one is closed when it comes back.
func (p *Pool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	for _, l := range p.idle {
		for _, c := range l {
			c.Close()
		}
	}
	clear(p.idle)
	for _, s := range p.spare {
		s.c.Close()
	}
	clear(p.spare)
}

// With lends a connection to f. If f fails and the connection is broken, f runs again on another one, because the
// broker may have closed an idle connection. f must therefore be safe to repeat. It must not call With on the same
// pool, or it might wait for itself.
func (p *Pool) With(ctx context.Context, addr string, f func(c *kconn.Conn) error) error {
	done, err := p.turn(ctx, addr)
	if err != nil {
		return err
	}
	defer done()
	return p.Long(ctx, addr, f)
}

// Long is like With, but doesn't count against the limit of concurrent look-ups. It neither waits for them nor holds
// them up.
func (p *Pool) Long(ctx context.Context, addr string, f func(c *kconn.Conn) error) error {
	for try := 0; ; try++ {
		c, err := p.get(ctx, addr)
		if err != nil {
			return err
		}
		err = f(c)
		broken := c.Closed()
		p.put(c)
		switch {
		case err == nil || !broken:
			return err // The call has succeeded, or its error is not that of a broken connection.
		case try >= lookupConns:
			return err // More connections have broken than the pool keeps idle, so the cause is not their age.
		case ctx.Err() != nil:
			return err // The caller has given up, so there is no further try.
		}
	}
}

// Unused returns the number of idle connections to addr and the spare one, which
// may be nil. They all stay in the pool.
func (p *Pool) Unused(addr string) (idle int, spare *kconn.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.idle[addr]), p.spare[addr].c
}
