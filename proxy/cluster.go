package proxy

import (
	"cmp"
	"crypto/tls"
	"sync/atomic"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/members/seatnote"
	"github.com/lockstep-kafka/lockstep/internal/members/seats"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// cluster holds what the proxy needs to reach the brokers of one Kafka cluster.
type cluster struct {
	side      epoch.Side
	bootstrap []string
	topology  *topology
	nextSeed  atomic.Uint32
	seats     seatnote.Book // zero unless the cluster has a ledger
	roll      seats.Roll

	tls         func(addr string) *tls.Config            // for clients' connections; nil: plaintext
	listenerTLS map[string]func(addr string) *tls.Config // see Source.ListenerTLS
}

// route is a cluster together with the handler through which clients see it. A front makes a new one whenever its
// clients move.
type route struct {
	*cluster
	handler requestHandler
	gate    zeroloss.Gate // nil unless answers may have to wait for the other cluster
	through *route        // not nil: each session's broker is another session of this proxy, on that route
	plain   bool          // its handler knows nothing of its front
	raise   int32         // see Front.Open
	moved   time.Time     // when clients were sent here from the other side, or zero
	warned  atomic.Bool   // about records with acks=0 that were lost when clients left
	// gathered is how long after moved Connect's workers may form their group, or 0 until the first has tried.
	gathered    atomic.Int64
	seatsUnread atomic.Bool // see readSeats
}

// nameOf returns a cluster's name for the log. Clusters that have names take turns as the source.
func (p *Proxy) nameOf(side epoch.Side) string { return cmp.Or(p.names[side], side.String()) }

func (p *Proxy) newCluster(side epoch.Side, s Source) (*cluster, error) {
	t, err := newTopology(side, p.names[side], s.Bootstrap, s.ClientOptions, p.refresh, p.log)
	if err != nil {
		return nil, err
	}
	return &cluster{side: side, bootstrap: s.Bootstrap, topology: t, tls: s.TLS, listenerTLS: s.ListenerTLS}, nil
}

// tlsFor returns the TLS settings for the clients of a listener, or nil for plaintext.
func (c *cluster) tlsFor(l *listener) func(addr string) *tls.Config {
	if l.At[c.side].Plaintext {
		return nil
	}
	own := c.listenerTLS[l.Address]
	if c.side == epoch.SideDestination {
		own = l.BrokerTLS
	}
	if own != nil {
		return own
	}
	return c.tls
}
