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

// lookupConns is the maximum number of concurrent look-ups of one priority at one broker. It is also the maximum number of idle connections
// to one broker. When thousands of partitions start together, their look-ups wait for a free connection.
const lookupConns = 16

// Pool is a pool of connections to a cluster's brokers, for the mirror's occasional requests, such as looking up offsets or reading a log
// again. After a failed dial, all callers get that dial's error for a short time instead of dialling again.
type Pool struct {
	*connStore
	combiner coalesce.Batcher[requestKind, *partitionRequest]
	// slots has a semaphore for each broker and priority, with a token for each connection in use. connStore.mu guards the map.
	slots map[slotKey]chan struct{}
}

// connStore holds the unused broker connections of a connection [Pool], and the recent dial errors. Several pools can share one connStore,
// and then lend the same connections.
type connStore struct {
	d   *kconn.Dialer
	rtt atomic.Int64 // the result of Pool.RoundTrip

	mu           sync.Mutex
	closed       bool
	idle         map[string][]*kconn.Conn
	minIdle      map[string]int       // for each address, the lowest number of idle connections since the last Trim
	usedAt       map[string]time.Time // for each address, when a connection last came back
	dialFailures map[string]dialFailure
	apiVersions  map[string]versionFunc // for each address, the API versions of the newest connection
	spare        map[string]spareConn   // connections opened in advance for the first fetcher
}

// versionFunc is a function that picks the version of a Kafka API to use with one broker, between lo and hi. It is the method
// [kconn.Conn.Version] of a connection to that broker.
type versionFunc func(key, lo, hi int16) (int16, error)

// slotKey is the key for a [Pool]'s limit on concurrent requests. Requests to the same broker with the same priority share one limit.
type slotKey struct {
	addr  string
	level priority.Level
}

// spareConn is a broker connection that was opened in advance, so that the mirror's first Fetch needn't wait for a dial. It includes the
// time at which it was opened.
type spareConn struct {
	c  *kconn.Conn
	at time.Time
}

// dialFailure is the error of a failed dial to a broker, and the time until which the pool returns this error instead of dialling again.
type dialFailure struct {
	until time.Time
	err   error
}

// dialFailureTTL is how long the error of a failed dial is reused.
const dialFailureTTL = 200 * time.Millisecond

// NewPool returns an empty pool that connects through d.
func NewPool(d *kconn.Dialer) *Pool {
	return poolOf(&connStore{
		d:            d,
		apiVersions:  map[string]versionFunc{},
		minIdle:      map[string]int{},
		usedAt:       map[string]time.Time{},
		idle:         map[string][]*kconn.Conn{},
		dialFailures: map[string]dialFailure{},
		spare:        map[string]spareConn{},
	})
}

// WithOwnLimit returns a second pool that lends the same connections as p, and is closed together with p. Each pool has its own limit on
// concurrent look-ups, so the look-ups of one pool never wait for those of the other.
func (p *Pool) WithOwnLimit() *Pool { return poolOf(p.connStore) }

func poolOf(s *connStore) *Pool {
	p := &Pool{connStore: s, slots: map[slotKey]chan struct{}{}}
	p.combiner.Linger = sharedLinger
	return p
}

// acquireSlot waits until the limit on concurrent look-ups at addr allows another look-up. done releases the slot.
func (p *Pool) acquireSlot(ctx context.Context, addr string) (done func(), err error) {
	k := slotKey{addr, priority.Of(ctx)}
	p.mu.Lock()
	lent := p.slots[k]
	if lent == nil {
		lent = make(chan struct{}, lookupConns)
		p.slots[k] = lent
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
		p.minIdle[addr] = min(p.minIdle[addr], len(l)-1)
		p.mu.Unlock()
		return c, nil
	}
	if d, ok := p.dialFailures[addr]; ok {
		if time.Now().Before(d.until) {
			p.mu.Unlock()
			return nil, d.err
		}
		delete(p.dialFailures, addr)
	}
	p.mu.Unlock()
	c, err := p.d.Dial(ctx, addr)
	p.mu.Lock()
	defer p.mu.Unlock()
	if err == nil {
		p.apiVersions[addr] = c.Version
	} else if ctx.Err() == nil {
		p.dialFailures[addr] = dialFailure{time.Now().Add(dialFailureTTL), err}
		delete(p.apiVersions, addr)
	}
	return c, err
}

// RoundTrip returns the shortest round-trip time measured on the connection that was last returned to the pool, or 0.
func (p *Pool) RoundTrip() time.Duration { return time.Duration(p.rtt.Load()) }

// Warm opens two connections to addr ahead of time: one for look-ups, and a spare one for the first fetcher.
func (p *Pool) Warm(ctx context.Context, addr string) {
	var both sync.WaitGroup
	both.Go(func() {
		if done, err := p.acquireSlot(ctx, addr); err == nil {
			defer done()
			if c, err := p.get(ctx, addr); err == nil { // An error is ignored, because the first real request will report it.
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

// spareTTL is how long a spare connection stays usable. Brokers close connections that are idle for long.
const spareTTL = 10 * time.Second

// TakeSpare removes the spare connection to addr from the pool and returns it. It returns nil if there is no usable spare connection.
func (p *Pool) TakeSpare(addr string) *kconn.Conn {
	p.mu.Lock()
	s, ok := p.spare[addr]
	delete(p.spare, addr)
	p.mu.Unlock()
	switch {
	case !ok:
		return nil
	case s.c.Closed() || time.Since(s.at) > spareTTL:
		s.c.Close()
		return nil
	}
	return s.c
}

func (p *Pool) put(c *kconn.Conn) {
	if c == nil || c.Closed() {
		return
	}
	p.rtt.Store(int64(c.RTT()))
	p.mu.Lock()
	if !p.closed && len(p.idle[c.Addr()]) < lookupConns {
		p.idle[c.Addr()] = append(p.idle[c.Addr()], c)
		p.usedAt[c.Addr()] = time.Now()
		c = nil
	}
	p.mu.Unlock()
	if c != nil {
		c.Close()
	}
}

// lastIdle is how long the last connection to a broker stays open without use.
const lastIdle = 20 * time.Second

// Trim closes the idle connections that have not been used since the last call of Trim, but keeps one connection to each address for
// lastIdle. It also closes each connection that [Pool.Warm] opened in advance for a fetcher, if no fetcher has taken it within spareTTL.
func (p *Pool) Trim() {
	var needless []*kconn.Conn
	p.mu.Lock()
	for addr, l := range p.idle {
		n := max(min(p.minIdle[addr], len(l)-1), 0) // The first connections have been idle longest.
		if time.Since(p.usedAt[addr]) > lastIdle {
			n = len(l)
		}
		needless = append(needless, l[:n]...)
		p.idle[addr] = slices.Clone(l[n:])
		p.minIdle[addr] = len(l) - n
	}
	for addr, s := range p.spare {
		if time.Since(s.at) > spareTTL {
			needless = append(needless, s.c)
			delete(p.spare, addr)
		}
	}
	p.mu.Unlock()
	for _, c := range needless {
		c.Close()
	}
}

// Close closes the unused connections. A connection that is in use is closed when it is returned to the pool.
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

// With lends a connection to f. If f fails and the connection is broken, f runs again on another connection, because the broker may have
// closed an idle connection. f must therefore be safe to repeat. f must not call With on the same pool, because that could deadlock.
func (p *Pool) With(ctx context.Context, addr string, f func(c *kconn.Conn) error) error {
	done, err := p.acquireSlot(ctx, addr)
	if err != nil {
		return err
	}
	defer done()
	return p.WithUnlimited(ctx, addr, f)
}

// WithUnlimited is like With, but doesn't count against the limit on concurrent look-ups. So it neither waits for other look-ups nor delays
// them.
func (p *Pool) WithUnlimited(ctx context.Context, addr string, f func(c *kconn.Conn) error) error {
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
			// The retries are meant for idle connections that the broker has closed. The pool keeps at most lookupConns idle connections,
			// and more than that have now failed. So the cause is something else, and further retries wouldn't help.
			return err
		case ctx.Err() != nil:
			return err // The caller's context has ended, so f is not retried.
		}
	}
}

// Unused returns the number of idle connections to addr. It also returns the connection that [Pool.Warm] has opened in advance for the
// first fetcher, or nil. All these connections stay in the pool.
func (p *Pool) Unused(addr string) (idle int, spare *kconn.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.idle[addr]), p.spare[addr].c
}
