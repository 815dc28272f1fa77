package conns

import (
	"context"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
)

// Clients holds two Kafka clients for one cluster: the ordinary client, and a second client for work that producers to zero_loss topics
// wait for. A client has only one connection to a broker for each kind of request. So without the second client, that work would queue
// behind a fill or a sync of all topics.
type Clients struct {
	ordinary *kgo.Client
	opts     []kgo.Opt

	mu        sync.Mutex
	protected *kgo.Client // the second client; nil until it is first needed
	closed    bool
}

// NewClients returns a Clients that uses ordinary as the ordinary client. opts are the options with which ordinary was created. The caller
// remains responsible for closing ordinary.
func NewClients(ordinary *kgo.Client, opts []kgo.Opt) *Clients {
	return &Clients{ordinary: ordinary, opts: opts}
}

// For returns the second client if ctx has the priority of zero_loss topics, and otherwise the ordinary client.
func (c *Clients) For(ctx context.Context) *kgo.Client {
	if priority.Of(ctx) != priority.Protected {
		return c.ordinary
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.protected == nil && !c.closed {
		// NewClient can't fail, because it opens no connection and has accepted these options before.
		c.protected, _ = kgo.NewClient(c.opts...)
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
