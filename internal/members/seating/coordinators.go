package seating

import (
	"context"
	"errors"
	"net"
	"strconv"
	"sync"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
)

// coordinators sends requests to groups' coordinators. kgo won't do, because a JoinGroup occupies its connection while it waits,
// because each seat has its client's id, and because no request may be repeated unseen. It is safe for concurrent use.
type coordinators struct {
	client *kgo.Client
	dialer *kconn.Dialer

	mu   sync.Mutex
	of   map[string]string        // addresses, by group
	idle map[string][]*kconn.Conn // by address
}

// find looks up the coordinators of groups.
func (c *coordinators) find(ctx context.Context, groups ...string) error {
	found := kadm.NewClient(c.client).FindGroupCoordinators(ctx, groups...)
	c.mu.Lock()
	defer c.mu.Unlock()
	for group, at := range found {
		if at.Err == nil {
			c.of[group] = net.JoinHostPort(at.Host, strconv.Itoa(int(at.Port)))
		}
	}
	return found.Error()
}

// take returns an idle connection to a group's coordinator or nil, and its address or "".
func (c *coordinators) take(group string) (conn *kconn.Conn, addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	addr = c.of[group]
	if idle := c.idle[addr]; len(idle) > 0 {
		conn = idle[len(idle)-1]
		c.idle[addr] = idle[:len(idle)-1]
	}
	return conn, addr
}

func (c *coordinators) connect(ctx context.Context, group string) (*kconn.Conn, error) {
	conn, addr := c.take(group)
	if addr == "" {
		if err := c.find(ctx, group); err != nil {
			return nil, err
		}
		conn, addr = c.take(group)
	}
	if conn != nil {
		return conn, nil
	}
	return c.dialer.Dial(ctx, addr)
}

// request sends a request once, under a client id. The error includes the answer's code.
func request[A kmsg.Response](
	ctx context.Context,
	c *coordinators,
	group, client string,
	q kmsg.Request,
	code func(A) int16,
) (answer A, _ error) {
	conn, err := c.connect(ctx, group)
	if err == nil {
		var a kmsg.Response
		a, err = conn.RequestAs(ctx, client, q)
		if err == nil {
			answer = a.(A)
			err = kerr.ErrorForCode(code(answer))
		}
	}
	if conn != nil && conn.Closed() && ctx.Err() == nil { // a broker that has restarted has closed the idle ones too
		c.close(conn.Addr())
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err != nil && !refused(err) {
		delete(c.of, group)
	}
	if conn != nil && !conn.Closed() {
		c.idle[conn.Addr()] = append(c.idle[conn.Addr()], conn)
	}
	return answer, err
}

// refused reports whether an error is a coordinator's last word.
func refused(err error) bool {
	e, ok := errors.AsType[*kerr.Error](err)
	return ok && !e.Retriable
}

// close closes the idle connections to an address, or all if that is empty.
func (c *coordinators) close(addr string) {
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
