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

// meters are those of some clients. franz-go doesn't tell which connection carries a request, so they go by broker.
type meters struct {
	all     Meter
	brokers sync.Map // *Meter by id
}

type metersKey struct{}

func (m *meters) of(broker int32) *Meter {
	one, _ := m.brokers.LoadOrStore(broker, new(Meter))
	return one.(*Meter)
}

func (m *meters) OnBrokerConnect(b kgo.BrokerMetadata, _ time.Duration, nc net.Conn, _ error) {
	if secured, ok := nc.(*tls.Conn); ok {
		nc = secured.NetConn()
	}
	if c, ok := nc.(*Conn); ok {
		c.add(&observer{m.of(b.NodeID).Moved, &observer{moved: m.all.Moved}})
	}
}

// Options let [WithTimeout] see the transfers of the clients that get them, all together. Their dialer must [Wrap] its
// connections. Package brokerlogin sees to both.
func Options() []kgo.Opt {
	m := new(meters)
	return []kgo.Opt{kgo.WithContext(context.WithValue(context.Background(), metersKey{}, m)), kgo.WithHooks(m)}
}

// NewClient is kgo.NewClient for a client whose timeouts must not wait for the transfers of others with the same options.
func NewClient(opts ...kgo.Opt) (*kgo.Client, error) {
	return kgo.NewClient(slices.Concat(opts, Options())...)
}

func metersOf(cl *kgo.Client) *meters {
	if cl == nil {
		return nil
	}
	m, _ := cl.Context().Value(metersKey{}).(*meters)
	return m
}

// Of returns the meter of all of a client's transfers, or nil unless it has [Options].
func Of(cl *kgo.Client) *Meter {
	if m := metersOf(cl); m != nil {
		return &m.all
	}
	return nil
}

// Broker is cl.Broker, but a request awaits the transfers with that broker. Those with others don't hide its silence.
func Broker(cl *kgo.Client, id int32) kmsg.Requestor {
	b := broker{to: cl.Broker(int(id))}
	if m := metersOf(cl); m != nil {
		b.meter = m.of(id)
	}
	return b
}

type broker struct {
	to    *kgo.Broker
	meter *Meter
}

func (b broker) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	defer b.meter.Await(ctx).End()
	return b.to.Request(ctx, req)
}
