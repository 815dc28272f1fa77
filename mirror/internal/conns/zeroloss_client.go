package conns

import (
	"context"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
)

// Clients holds two kgo.Clients for one cluster: one for the urgent work of zero_loss topics, and one for everything else. That work is
// urgent because producers wait for it. A kgo.Client has only one connection to a broker for each kind of request. So with a single client,
// the urgent work would queue behind slow work, such as a fill or the periodic check of all topics.
type Clients struct {
	ordinary *kgo.Client
	opts     []kgo.Opt

	mu        sync.Mutex
	protected *kgo.Client // the second client; nil until it is first needed
	closed    bool
}

// NewClients returns a Clients that uses the given client for all work except that of zero_loss topics. For those topics, a second client
// is created when needed, from opts. These must be the options of the given client. The caller remains responsible for closing the given
// client.
func NewClients(ordinary *kgo.Client, opts []kgo.Opt) *Clients {
	return &Clients{ordinary: ordinary, opts: opts}
}

// For returns the Kafka client to use for a request. If ctx carries the value [priority.Protected], which marks work for zero_loss topics,
// For returns a client that is reserved for such work. Otherwise it returns the general client.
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
