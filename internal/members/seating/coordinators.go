package seating

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/connlimit"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

// coordinatorClient is a small Kafka client that sends the seats' requests to group coordinators. It is safe for concurrent use.
//
// It is used instead of kgo for three reasons. A JoinGroup request occupies its connection while it waits. Each seat must send the client
// id of its consumer. And no request may be retried without the caller's knowledge.
type coordinatorClient struct {
	client *kgo.Client
	dialer *kconn.Dialer

	mu    sync.Mutex
	addrs map[string]string        // the coordinators' addresses, by group
	idle  map[string][]*kconn.Conn // idle connections, by address
	most  int                      // the limit on the seats in progress, and on the idle connections to one address
	limit connlimit.Watch
}

func (c *coordinatorClient) allowed() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.most
}

// limitTo lowers the limit on connections, and closes the idle connections above it.
func (c *coordinatorClient) limitTo(most int) {
	var surplus []*kconn.Conn
	c.mu.Lock()
	c.most = min(c.most, max(most, 1))
	for addr, idle := range c.idle {
		n := max(len(idle)-c.most, 0)
		surplus = append(surplus, idle[:n]...)
		c.idle[addr] = idle[n:]
	}
	c.mu.Unlock()
	for _, conn := range surplus {
		conn.Close()
	}
}

// makeRoomForClients halves the connections to a coordinator that turns clients away.
func (c *coordinatorClient) makeRoomForClients(ctx context.Context) {
	if !c.limit.TrialIsDue(c.dialer) {
		return
	}
	c.mu.Lock()
	addrs := slices.Sorted(maps.Keys(c.idle)) // The map has each address that has responded.
	c.mu.Unlock()
	for _, addr := range addrs {
		// The trial is patient, because handshakes are slow while all clients arrive, and the seats need their connections then.
		if c.limit.IsReached(ctx, c.dialer, addr, c.dialer.DialTimeout) {
			c.limitTo(c.allowed() / 2)
			c.close(addr)
			return
		}
	}
}

// find looks up the coordinators of groups.
func (c *coordinatorClient) find(ctx context.Context, groups ...string) error {
	found := kadm.NewClient(c.client).FindGroupCoordinators(ctx, groups...)
	c.mu.Lock()
	defer c.mu.Unlock()
	for group, at := range found {
		if at.Err == nil {
			c.addrs[group] = net.JoinHostPort(at.Host, strconv.Itoa(int(at.Port)))
		}
	}
	return found.Error()
}

// takeIdle removes an idle connection to a group's coordinator from the pool, and returns it with the coordinator's address. conn is nil if
// no connection is idle, and addr is "" if the coordinator is unknown.
func (c *coordinatorClient) takeIdle(group string) (conn *kconn.Conn, addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	addr = c.addrs[group]
	if idle := c.idle[addr]; len(idle) > 0 {
		conn = idle[len(idle)-1]
		c.idle[addr] = idle[:len(idle)-1]
	}
	return conn, addr
}

func (c *coordinatorClient) connect(ctx context.Context, group string) (*kconn.Conn, error) {
	conn, addr := c.takeIdle(group)
	if addr == "" {
		if err := c.find(ctx, group); err != nil {
			return nil, err
		}
		conn, addr = c.takeIdle(group)
	}
	if conn != nil {
		return conn, nil
	}
	return c.dialer.Dial(ctx, addr)
}

// request sends q to the group's coordinator with the given client id, and doesn't retry. An error code in the response is returned as an
// error.
func request[A kmsg.Response](
	ctx context.Context,
	c *coordinatorClient,
	group, client string,
	q kmsg.Request,
	code func(A) int16,
) (resp A, _ error) {
	conn, err := c.connect(ctx, group)
	if err == nil {
		var a kmsg.Response
		a, err = conn.RequestAs(ctx, client, q)
		if err == nil {
			resp = a.(A)
			err = kerr.ErrorForCode(code(resp))
		}
	}
	if conn != nil && conn.Closed() && ctx.Err() == nil { // If the broker has restarted, the idle connections to it are broken too.
		c.close(conn.Addr())
	}
	if conn != nil && !conn.Closed() && !c.keepIdle(conn) {
		conn.Close()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil && !isFinalRefusal(err) {
		delete(c.addrs, group)
	}
	return resp, err
}

// keepIdle adds conn to the idle connections, and returns false if there are enough of them.
func (c *coordinatorClient) keepIdle(conn *kconn.Conn) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.idle[conn.Addr()]) >= c.most {
		return false
	}
	c.idle[conn.Addr()] = append(c.idle[conn.Addr()], conn)
	return true
}

// isFinalRefusal reports whether err is a Kafka error that is not retriable.
func isFinalRefusal(err error) bool {
	e, ok := errors.AsType[*kerr.Error](err)
	return ok && !e.Retriable
}

// close closes the idle connections to addr, or all idle connections if addr is empty.
func (c *coordinatorClient) close(addr string) {
	var all []*kconn.Conn
	c.mu.Lock()
	for to, idle := range c.idle {
		if addr == "" || to == addr {
			all = append(all, idle...)
			c.idle[to] = nil
		}
	}
	c.mu.Unlock()
	for _, conn := range all {
		conn.Close()
	}
}
