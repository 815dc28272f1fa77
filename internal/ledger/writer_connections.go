package ledger

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/network/transit"
)

// A broker reads a connection's next request only after it has responded to the previous request (Processor.processCompletedReceives in
// Kafka's SocketServer). Each step of a transaction waits for replicas. So on a single connection, the transactions of fifty ledger
// partitions would wait for each other until they time out. Each request therefore gets a connection to itself.

const (
	// maxConnsPerBroker limits the connections, and so the concurrent requests, to one broker.
	maxConnsPerBroker = 16
	// newConnDelay is how long a request waits for a busy connection before it opens another connection. A broker that responds within this
	// time needs no further connections and logins.
	newConnDelay = 5 * time.Millisecond
	// maxConcurrentLogins limits how many new connections to one broker may be logging in at once. With TLS and SASL, a login costs both
	// sides more than several requests. With this limit, a short burst of requests is over before it has opened many connections.
	maxConcurrentLogins = 2
)

var errConnsBusy = errors.New("the broker has not answered earlier requests")

// connPools holds the connections with which the ledger is written, in one pool for each broker address. Each connection is a separate
// Kafka client that talks only to that broker.
type connPools struct {
	opts []kgo.Opt

	mu      sync.Mutex
	closed  bool
	brokers map[string]*brokerPool // by address
}

// brokerPool is a pool of connections to one broker, for writing the ledger. It sends each request on a connection that no other request is
// using, so that requests don't wait for each other.
type brokerPool struct {
	pools      *connPools
	addr       string
	free       chan struct{} // has a token for each idle connection
	loginSlots chan struct{} // has a token for each new connection that is logging in

	// Each Kafka client in these lists stands for one connection. connPools.mu guards both lists.
	//
	// The client that was released last is reused first, for two reasons. First, a retry gets the client whose request has just failed, and
	// that client has replaced its broken connection by now. Second, surplus clients stay idle, and so close their connections.
	all, idle []*kgo.Client
}

func address(host string, port int32) string { return net.JoinHostPort(host, strconv.Itoa(int(port))) }

func (l *connPools) poolFor(host string, port int32) *brokerPool {
	addr := address(host, port)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.brokers[addr] == nil {
		l.brokers[addr] = &brokerPool{
			pools:      l,
			addr:       addr,
			free:       make(chan struct{}, maxConnsPerBroker),
			loginSlots: make(chan struct{}, maxConcurrentLogins),
		}
	}
	return l.brokers[addr]
}

// keepOnly closes the idle connections to addresses that the cluster no longer has.
func (l *connPools) keepOnly(current kadm.BrokerDetails) {
	l.mu.Lock()
	defer l.mu.Unlock()
	gone := maps.Clone(l.brokers)
	for _, b := range current {
		delete(gone, address(b.Host, b.Port))
	}
	for _, b := range gone {
		for range len(b.free) {
			select {
			case <-b.free:
				cl := b.pop()
				b.all = slices.DeleteFunc(b.all, func(x *kgo.Client) bool { return x == cl })
				cl.Close()
			default:
			}
		}
	}
}

func (l *connPools) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	for _, b := range l.brokers {
		for _, cl := range b.all {
			cl.Close()
		}
		b.all = nil
	}
}

// Request sends req once. The wait for a free connection doesn't count against the request's timeout.
func (b *brokerPool) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	cl, loginDone, err := b.borrow(ctx)
	if err != nil {
		return nil, err
	}
	defer loginDone()
	defer b.release(cl)
	ctx, cancel := transit.WithTimeout(ctx, requestTimeout, cl)
	defer cancel()
	return cl.SeedBrokers()[0].Request(ctx, req)
}

// borrow returns an idle connection or a new connection. The caller must call loginDone when its request has ended.
func (b *brokerPool) borrow(ctx context.Context) (cl *kgo.Client, loginDone func(), err error) {
	var mayOpen chan struct{} // nil while this request may not open a connection
	b.pools.mu.Lock()
	if len(b.all) == 0 {
		mayOpen = b.loginSlots
	}
	b.pools.mu.Unlock()
	for openAfter, timeout := time.After(newConnDelay), time.After(requestTimeout); ; {
		select {
		case <-b.free:
			b.pools.mu.Lock()
			defer b.pools.mu.Unlock()
			return b.pop(), func() {}, nil
		case <-openAfter:
			mayOpen = b.loginSlots
		case mayOpen <- struct{}{}:
			loginDone = sync.OnceFunc(func() { <-b.loginSlots })
			mayOpen = nil
			cl, err = b.open(loginDone)
			if cl != nil {
				return cl, loginDone, nil
			}
			loginDone()
			if err != nil {
				return nil, nil, err
			}
		case <-timeout:
			return nil, nil, errConnsBusy
		case <-ctx.Done():
			return nil, nil, context.Cause(ctx)
		}
	}
}

// loginHook is a callback ([kgo.HookBrokerWrite]) that runs whenever a connection sends a request that is not part of its login. The
// connection pool uses it to learn that a new connection has finished logging in.
type loginHook func()

func (f loginHook) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if k := kmsg.Key(key); k != kmsg.ApiVersions && k != kmsg.SASLHandshake && k != kmsg.SASLAuthenticate {
		f()
	}
}

// pop removes and returns an idle connection. The caller has received a token from b.free, and holds connPools.mu.
func (b *brokerPool) pop() *kgo.Client {
	cl := b.idle[len(b.idle)-1]
	b.idle = b.idle[:len(b.idle)-1]
	return cl
}

func (b *brokerPool) release(cl *kgo.Client) {
	b.pools.mu.Lock()
	defer b.pools.mu.Unlock()
	b.idle = append(b.idle, cl)
	b.free <- struct{}{}
}

// open returns a new connection, or nil if the pool already has maxConnsPerBroker.
func (b *brokerPool) open(loginDone loginHook) (*kgo.Client, error) {
	b.pools.mu.Lock()
	defer b.pools.mu.Unlock()
	switch {
	case b.pools.closed:
		return nil, kgo.ErrClientClosed
	case len(b.all) >= maxConnsPerBroker:
		return nil, nil
	}
	cl, err := transit.NewClient(append(slices.Clone(b.pools.opts), kgo.SeedBrokers(b.addr),
		kgo.DisableClientMetrics(), kgo.MetadataMaxAge(time.Hour), kgo.WithHooks(loginDone))...)
	if err != nil {
		return nil, fmt.Errorf("client for the broker at %s: %w", b.addr, err)
	}
	b.all = append(b.all, cl)
	return cl, nil
}
