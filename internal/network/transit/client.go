package transit

import (
	"context"
	"crypto/tls"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// clientMeters tracks the network transfers of one or more kgo clients, so that timeouts can pause while bytes are moving. It has one
// [Meter] for all transfers, and one for each broker. Finer tracking is impossible, because franz-go doesn't reveal which connection
// carries a request.
type clientMeters struct {
	all     Meter
	brokers sync.Map // *Meter by broker id
}

// metersKey is the context key under which a kgo client's context stores the client's [clientMeters].
type metersKey struct{}

func (m *clientMeters) of(broker int32) *Meter {
	one, _ := m.brokers.LoadOrStore(broker, new(Meter))
	return one.(*Meter)
}

func (m *clientMeters) OnBrokerConnect(b kgo.BrokerMetadata, _ time.Duration, nc net.Conn, _ error) {
	if secured, ok := nc.(*tls.Conn); ok {
		nc = secured.NetConn()
	}
	if c, ok := nc.(interface{ add(*observer) Wait }); ok { // The connection has an embedded Meter, as Conn has.
		c.add(&observer{m.of(b.NodeID).Moved, &observer{moved: m.all.Moved}})
	}
}

// Options returns kgo options that let [WithTimeout] observe a client's transfers. The transfers of all clients that share the returned
// options are counted together. The clients' dialer must [Wrap] its connections. Package brokerlogin sets up both the options and the
// dialer.
func Options() []kgo.Opt {
	m := new(clientMeters)
	return []kgo.Opt{kgo.WithContext(context.WithValue(context.Background(), metersKey{}, m)), kgo.WithHooks(m)}
}

// NewClient is like kgo.NewClient, but tracks the new client's network traffic separately. A timeout from [WithTimeout] pauses while a
// client is sending or receiving bytes. Without separate tracking, the traffic of other clients with the same options would pause the
// timeout too.
func NewClient(opts ...kgo.Opt) (*kgo.Client, error) {
	return kgo.NewClient(slices.Concat(opts, Options())...)
}

func metersOf(cl *kgo.Client) *clientMeters {
	if cl == nil {
		return nil
	}
	m, _ := cl.Context().Value(metersKey{}).(*clientMeters)
	return m
}

// Of returns the meter for all of a client's transfers, or nil if the client was created without [Options].
func Of(cl *kgo.Client) *Meter {
	if m := metersOf(cl); m != nil {
		return &m.all
	}
	return nil
}

// Broker is like cl.Broker, but a request's timeouts from [WithTimeout] pause while bytes are moving to or from that broker. Traffic with
// other brokers doesn't pause the timeouts, so an unresponsive broker is still noticed.
func Broker(cl *kgo.Client, id int32) kmsg.Requestor {
	b := meteredBroker{to: cl.Broker(int(id))}
	if m := metersOf(cl); m != nil {
		b.meter = m.of(id)
	}
	return b
}

// meteredBroker sends a kgo client's requests to one broker, and pauses each request's timeouts while bytes are moving to or from that
// broker.
type meteredBroker struct {
	to    *kgo.Broker
	meter *Meter
}

func (b meteredBroker) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	defer b.meter.Await(ctx).End()
	return b.to.Request(ctx, req)
}
