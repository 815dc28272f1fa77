package connshare

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
)

const (
	// If the only connection is lent, requests wait for about as long as opening another would take, which is at least patienceTrips round
	// trips. If two are lent, they wait twice as long, and so on. minPatience keeps periodic work that happens to coincide from opening
	// connections to a near broker.
	patienceTrips = 2
	minPatience   = 50 * time.Millisecond
	maxPatience   = 2 * time.Second
	// burstConns lent connections show that a group is not at rest. Its requests then don't wait at all.
	burstConns = 4
	// burstQueue waiting requests show the same. The ledger has only a reader and two writers at rest, so ledgerBurstQueue do for it. An
	// instance that takes partitions over waits for the ledger's writes.
	burstQueue       = 8
	ledgerBurstQueue = 2
	// startTime is for how long a new pool lets no request wait. All parts of an instance begin at once, and nothing is copied until they have
	// their first responses. For a distant cluster, that time is startTrips round trips.
	startTime  = 10 * time.Second
	startTrips = 60
	// spareConns connections of each group are kept ready during a switch, so that no client waits while one is opened.
	spareConns = 3

	// A group's last connection stays open while it is idle for up to lastIdle. That outlasts the pauses of most periodic work, which would
	// otherwise log in again each time. Further connections are closed after surplusIdle.
	lastIdle    = 20 * time.Second
	surplusIdle = 3 * time.Second
	// The ledger of a very distant cluster keeps its further connections for ledgerIdleTrips round trips, and so from one renewal of the
	// instance's lease to the next. A renewal that had to connect first could miss its deadline.
	ledgerIdleTrips = 12
)

// Pool holds the shared connections to the brokers of one cluster. It needs no Close, because the connections are closed with the last
// client that uses them.
type Pool struct {
	dialer    *kconn.Dialer
	switching func() bool
	began     time.Time
	// answered is set once a client has got a response. Until then, a closed connection points to wrong settings.
	answered atomic.Bool
	rtt      atomic.Int64 // the round trip of the connection that came back last

	mu     sync.Mutex // guards the map, and all fields of its values
	groups map[groupKey]*group
}

// NewPool returns a pool that connects and logs in with dialer. While switching returns true, no request waits for another, and no idle
// connection is closed. switching must not block.
func NewPool(dialer *kconn.Dialer, switching func() bool) *Pool {
	return &Pool{dialer: dialer, switching: switching, began: time.Now(), groups: map[groupKey]*group{}}
}

func (p *Pool) starting() bool {
	return time.Since(p.began) < max(startTime, startTrips*time.Duration(p.rtt.Load()))
}

// Dial is a function for kgo.Dialer. The client must not have the option kgo.SASL, because the pool's connections are logged in already.
// Dial itself does no I/O, so a failure to connect is the error of the first write.
func (p *Pool) Dial(ctx context.Context, _, addr string) (net.Conn, error) {
	return &handle{pool: p, addr: addr, level: priority.Of(ctx)}, nil
}

// groupKey says which handles may share connections.
type groupKey struct {
	addr string
	// Brokers apply quotas by client id, and enforce them by not reading from the connection. A shared connection would pass one id's
	// throttling on to the others.
	clientID string
	// A proxy between Lockstep and the broker learns a connection's priority when the connection is dialled.
	level priority.Level
}

// delaysClients reports whether applications wait for the requests of the group, as they do with zero_loss.
func (k groupKey) delaysClients() bool {
	return k.level == priority.Protected || k.clientID == clientid.Journal
}

// group holds the connections that some handles share.
type group struct {
	groupKey
	handles int
	lent    int        // the connections that will come back, including those that are being opened
	idle    []idleConn // the oldest first; empty if queue is not
	// queue has a channel for each request that waits for a connection, the oldest first. A request that receives nil must open one.
	queue []chan *kconn.Conn
	// The goroutines that open spare connections end with the group's last handle.
	life    context.Context
	end     context.CancelFunc
	openers sync.WaitGroup
	opening int

	rtt      time.Duration
	growing  *time.Timer // calls grow; nil until a request has waited
	trimming *time.Timer // nil unless a call of trim is pending
}

// idleConn is a connection that no handle uses, with the time at which it came back.
type idleConn struct {
	*kconn.Conn
	since time.Time
}

func (p *Pool) join(k groupKey) *group {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.groups[k] == nil {
		g := &group{groupKey: k}
		g.life, g.end = context.WithCancel(priority.With(context.Background(), k.level))
		p.groups[k] = g
	}
	p.groups[k].handles++
	return p.groups[k]
}

func (p *Pool) leave(g *group) {
	p.mu.Lock()
	g.handles--
	if g.handles > 0 {
		p.mu.Unlock()
		return
	}
	delete(p.groups, g.groupKey)
	unused := g.takeOldest(len(g.idle))
	if g.trimming != nil {
		g.trimming.Stop()
	}
	p.mu.Unlock()
	g.end()
	g.openers.Wait()
	closeAll(unused)
}

// borrow returns a connection for the caller alone. Unless it fails, the caller must call giveBack or writeOff.
func (p *Pool) borrow(ctx context.Context, g *group, mayWait bool) (*kconn.Conn, error) {
	switching := p.switching()
	urgent := switching || p.starting() || g.delaysClients()
	c, turn := p.takeOrQueue(g, mayWait && !urgent)
	if turn != nil {
		c = p.awaitTurn(ctx, g, turn)
	}
	// Closed also finds a SASL session that has ended while the connection was idle.
	if c != nil && !c.Closed() {
		if switching {
			p.openSpares(g)
		}
		return c, nil
	}
	c, err := p.dialer.Dial(priority.With(ctx, g.level), g.addr)
	if err != nil {
		p.writeOff(g)
	}
	return c, err
}

// openSpares opens connections in the background until spareConns are ready. It is called only while the broker responds, so that a lost
// broker gets no further dials.
func (p *Pool) openSpares(g *group) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for g.handles > 0 && len(g.idle)+g.opening < spareConns {
		g.opening++
		g.lent++
		g.openers.Go(func() {
			c, err := p.dialer.Dial(g.life, g.addr)
			if err == nil {
				p.giveBack(g, c)
			} else {
				p.writeOff(g) // A request that needs the connection will report the error.
			}
			p.mu.Lock()
			defer p.mu.Unlock()
			g.opening--
		})
	}
}

// takeOrQueue returns an idle connection, or a place in the queue. If it returns neither, the caller must open a connection, which counts as
// lent already.
func (p *Pool) takeOrQueue(g *group, mayWait bool) (_ *kconn.Conn, turn chan *kconn.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n := len(g.idle); n > 0 {
		c := g.idle[n-1].Conn // The newest is taken, so that surplus connections stay idle and are closed.
		g.idle = slices.Delete(g.idle, n-1, n)
		g.lent++
		return c, nil
	}
	if !mayWait || g.lent == 0 || g.inBurst() {
		g.lent++
		return nil, nil
	}
	turn = make(chan *kconn.Conn, 1)
	g.queue = append(g.queue, turn)
	if len(g.queue) == 1 {
		p.growLater(g)
	}
	return nil, turn
}

// awaitTurn waits for a connection. If it returns nil, the caller must open one, which counts as lent already. That fails if ctx has ended.
func (p *Pool) awaitTurn(ctx context.Context, g *group, turn chan *kconn.Conn) *kconn.Conn {
	select {
	case c := <-turn:
		return c
	case <-ctx.Done():
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.Index(g.queue, turn)
	if i < 0 {
		return <-turn // The turn came just as the wait ended. This doesn't block, because turns are given under the lock.
	}
	g.queue = slices.Delete(g.queue, i, i+1)
	g.lent++
	return nil
}

// growLater gives the queue its time to empty, before grow is called. That time doesn't begin anew with each request. Otherwise many short
// requests could queue for ever without getting more connections. mu is held.
func (p *Pool) growLater(g *group) {
	patience := min(max(patienceTrips*g.rtt, minPatience)*time.Duration(g.lent), maxPatience)
	if g.growing == nil {
		g.growing = time.AfterFunc(patience, func() { p.grow(g) })
	} else {
		g.growing.Reset(patience)
	}
}

// grow lets the oldest request in the queue open a connection. In a burst, it lets all of them.
func (p *Pool) grow(g *group) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(g.queue) > 0 {
		g.lent++
		g.passOn(nil)
		if !g.inBurst() {
			break
		}
	}
	if len(g.queue) > 0 {
		p.growLater(g)
	}
}

func (g *group) inBurst() bool {
	if g.clientID == clientid.Ledger && len(g.queue) >= ledgerBurstQueue {
		return true
	}
	return g.lent >= burstConns || len(g.queue) >= burstQueue
}

// passOn ends a loan in favour of the oldest request in the queue, which gets c. It returns false if no request waits.
func (g *group) passOn(c *kconn.Conn) bool {
	if len(g.queue) == 0 {
		g.lent--
		return false
	}
	g.queue[0] <- c
	g.queue = slices.Delete(g.queue, 0, 1)
	return true
}

// giveBack takes back a connection on which no response is due.
func (p *Pool) giveBack(g *group, c *kconn.Conn) {
	p.mu.Lock()
	g.rtt = c.RTT()
	p.rtt.Store(int64(g.rtt))
	needed := g.handles > 0
	if !g.passOn(c) && needed {
		g.idle = append(g.idle, idleConn{c, time.Now()})
		p.trimSoon(g)
	}
	p.mu.Unlock()
	if !needed {
		c.Close()
	}
}

// writeOff says that a borrowed connection will not come back.
func (p *Pool) writeOff(g *group) {
	p.mu.Lock()
	defer p.mu.Unlock()
	g.passOn(nil)
}

// closeIdle closes the idle connections to a broker that has closed a connection. If the broker has restarted, each of them would fail a
// request.
func (p *Pool) closeIdle(addr string) {
	var stale []idleConn
	p.mu.Lock()
	for _, g := range p.groups {
		if g.addr == addr {
			stale = append(stale, g.takeOldest(len(g.idle))...)
		}
	}
	p.mu.Unlock()
	closeAll(stale)
}

// trimSoon makes sure that trim runs while the group has idle connections. mu is held.
func (p *Pool) trimSoon(g *group) {
	if g.trimming == nil && len(g.idle) > 0 {
		g.trimming = time.AfterFunc(surplusIdle, func() { p.trim(g) })
	}
}

// trim closes the connections that have been idle for too long.
func (p *Pool) trim(g *group) {
	urgent := p.switching() || p.starting()
	p.mu.Lock()
	var unused []idleConn
	for !urgent && len(g.idle) > 0 && time.Since(g.idle[0].since) >= g.idleLimit() {
		unused = append(unused, g.takeOldest(1)...)
	}
	g.trimming = nil
	p.trimSoon(g)
	p.mu.Unlock()
	closeAll(unused)
}

func (g *group) idleLimit() time.Duration {
	switch {
	case g.lent+len(g.idle) <= 1:
		return lastIdle
	case g.clientID == clientid.Ledger:
		return max(surplusIdle, ledgerIdleTrips*g.rtt)
	}
	return surplusIdle
}

func (g *group) takeOldest(n int) []idleConn {
	taken := slices.Clone(g.idle[:n])
	g.idle = slices.Delete(g.idle, 0, n)
	return taken
}

// closeAll must be called without the lock, because closing a TLS connection writes to it.
func closeAll(conns []idleConn) {
	for _, c := range conns {
		c.Close()
	}
}
