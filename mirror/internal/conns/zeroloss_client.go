package conns

import (
	"context"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
)

// Clients has a second client of a cluster for the work that protected writes wait for. A client has only one connection
// to a broker for each kind of request, so that work would queue behind a fill or a sync of all topics.
type Clients struct {
	ordinary *kgo.Client
	opts     []kgo.Opt

	mu        sync.Mutex
	protected *kgo.Client // nil until it is needed
	closed    bool
}

// NewClients takes a client, which its maker closes, and the options that it was made with.
func NewClients(ordinary *kgo.Client, opts []kgo.Opt) *Clients {
	return &Clients{ordinary: ordinary, opts: opts}
}

// For returns the client for the work that ctx belongs to.
func (c *Clients) For(ctx context.Context) *kgo.Client {
	if priority.Of(ctx) != priority.Protected {
		return c.ordinary
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.protected == nil && !c.closed {
		c.protected, _ = kgo.NewClient(c.opts...) // it connects nothing, and has accepted these options before
	}
	if c.protected == nil {
		return c.ordinary
	}
	return c.protected
}

// Close closes the second client.
func (c *Clients) Close() {
	c.mu.Lock()
	cl := c.protected
	c.closed = true
	c.mu.Unlock()
	if cl != nil {
		cl.Close()
	}
}
