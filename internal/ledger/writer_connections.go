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

// A broker reads a connection's next request only when it has answered the one before (Processor.processCompletedReceives
// in Kafka's SocketServer), and each step of a transaction waits for replicas. On one connection, the transactions of
// fifty ledger partitions would wait for each other until they time out. So each request gets a connection to itself.

const (
	// maxLanes bounds the concurrent requests to one broker.
	maxLanes = 16
	// lanePatience is how long a request waits for a busy lane before it opens another one. A broker that answers
	// within this time needs no further connections and logins.
	lanePatience = 5 * time.Millisecond
	// maxJoining bounds the new lanes to one broker that are logging in. With TLS and SASL a login costs both sides more than
	// several requests, so a short burst is over before it has opened many.
	maxJoining = 2
)

var errLanesBusy = errors.New("the broker has not answered earlier requests")

// lanes holds the connections of a [Writer]. A lane is a client that talks to one broker.
type lanes struct {
	opts []kgo.Opt

	mu      sync.Mutex
	closed  bool
	brokers map[string]*broker // by address
}

// broker sends requests to one address.
type broker struct {
	of      *lanes
	addr    string
	free    chan struct{} // has a token for each idle lane
	joining chan struct{} // has one for each new lane that is logging in

	// lanes.mu guards these. The lane that came back last is lent first: a retry then finds the connection that has
	// just failed replaced, and the clients close the connections of lanes that are not needed.
	all, idle []*kgo.Client
}

func address(host string, port int32) string { return net.JoinHostPort(host, strconv.Itoa(int(port))) }

func (l *lanes) to(host string, port int32) *broker {
	addr := address(host, port)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.brokers[addr] == nil {
		l.brokers[addr] = &broker{of: l, addr: addr, free: make(chan struct{}, maxLanes), joining: make(chan struct{}, maxJoining)}
	}
	return l.brokers[addr]
}

// keepOnly closes the idle lanes to addresses that the cluster no longer has.
func (l *lanes) keepOnly(live kadm.BrokerDetails) {
	l.mu.Lock()
	defer l.mu.Unlock()
	gone := maps.Clone(l.brokers)
	for _, b := range live {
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

func (l *lanes) close() {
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

// Request sends req once. The wait for a lane doesn't count against the request's timeout.
func (b *broker) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	cl, joined, err := b.borrow(ctx)
	if err != nil {
		return nil, err
	}
	defer joined()
	defer b.giveBack(cl)
	ctx, cancel := transit.WithTimeout(ctx, attempt, cl)
	defer cancel()
	return cl.SeedBrokers()[0].Request(ctx, req)
}

// borrow returns an idle lane or a new one. The caller must call joined when its request has ended.
func (b *broker) borrow(ctx context.Context) (cl *kgo.Client, joined func(), err error) {
	var mayOpen chan struct{} // nil while the request opens no lane
	b.of.mu.Lock()
	if len(b.all) == 0 {
		mayOpen = b.joining
	}
	b.of.mu.Unlock()
	for impatient, late := time.After(lanePatience), time.After(attempt); ; {
		select {
		case <-b.free:
			b.of.mu.Lock()
			defer b.of.mu.Unlock()
			return b.pop(), func() {}, nil
		case <-impatient:
			mayOpen = b.joining
		case mayOpen <- struct{}{}:
			joined = sync.OnceFunc(func() { <-b.joining })
			mayOpen = nil
			cl, err = b.open(joined)
			if cl != nil {
				return cl, joined, nil
			}
			joined()
			if err != nil {
				return nil, nil, err
			}
		case <-late:
			return nil, nil, errLanesBusy
		case <-ctx.Done():
			return nil, nil, context.Cause(ctx)
		}
	}
}

// loggedIn is a [kgo.HookBrokerWrite] that is called for each request after a connection's login.
type loggedIn func()

func (f loggedIn) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if k := kmsg.Key(key); k != kmsg.ApiVersions && k != kmsg.SASLHandshake && k != kmsg.SASLAuthenticate {
		f()
	}
}

// pop takes an idle lane. The caller holds its token and lanes.mu.
func (b *broker) pop() *kgo.Client {
	cl := b.idle[len(b.idle)-1]
	b.idle = b.idle[:len(b.idle)-1]
	return cl
}

func (b *broker) giveBack(cl *kgo.Client) {
	b.of.mu.Lock()
	defer b.of.mu.Unlock()
	b.idle = append(b.idle, cl)
	b.free <- struct{}{}
}

// open returns a new lane, or nil if there are already maxLanes.
func (b *broker) open(joined loggedIn) (*kgo.Client, error) {
	b.of.mu.Lock()
	defer b.of.mu.Unlock()
	switch {
	case b.of.closed:
		return nil, kgo.ErrClientClosed
	case len(b.all) >= maxLanes:
		return nil, nil
	}
	cl, err := transit.NewClient(append(slices.Clone(b.of.opts), kgo.SeedBrokers(b.addr),
		kgo.DisableClientMetrics(), kgo.MetadataMaxAge(time.Hour), kgo.WithHooks(joined))...)
	if err != nil {
		return nil, fmt.Errorf("client for the broker at %s: %w", b.addr, err)
	}
	b.all = append(b.all, cl)
	return cl, nil
}
