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

// cluster holds what the proxy needs to reach the brokers of one Kafka cluster: the bootstrap addresses, the current list of brokers and
// the TLS settings.
type cluster struct {
	side      epoch.Side
	bootstrap []string
	topology  *topology
	nextSeed  atomic.Uint32
	seats     seatnote.Reader // reads the group members' seats from the ledger; zero unless the cluster has a ledger
	members   seats.MemberTable

	tls func(addr string) *tls.Config // settings for the broker connections of clients; nil means plaintext
	// listenerTLS overrides the field tls for the clients of individual listeners. Its key is Listener.Address.
	listenerTLS map[string]func(addr string) *tls.Config
}

// route is the target to which a listener passes its clients: a cluster, together with the handler that translates requests and responses
// for that cluster. A front creates a new route whenever its clients move.
type route struct {
	*cluster
	handler requestHandler
	// policy decides which responses are held until the other cluster has their records (zero_loss). If it is nil, no response is held.
	policy zeroloss.ReleasePolicy
	// through is set if requests must pass two handlers, because a session has only one. The client's session then connects to a second
	// session within this proxy, and that session connects to the broker. The field holds the second session's route.
	through    *route
	plain      bool      // the handler has no state that belongs to one front, so fronts can share this route
	epochRaise int32     // added to the leader epochs that clients see (see Front.Open)
	movedAt    time.Time // when the clients were moved here from the other cluster, or zero
	// warnedAcks0 is set once the proxy has logged that records with acks=0 may have been lost when the clients left this route.
	warnedAcks0 atomic.Bool
	// workersDeadline is how long after movedAt Kafka Connect's workers must wait before they may form their group. It is 0 until the first
	// worker has tried.
	workersDeadline atomic.Int64
	seatsUnread     atomic.Bool // set while readSeats waits for the ledger
}

// nameOf returns a cluster's name for the log. It prefers the configured name to "source" or "destination", because named clusters take
// turns as the source.
func (p *Proxy) nameOf(side epoch.Side) string { return cmp.Or(p.names[side], side.String()) }

func (p *Proxy) newCluster(side epoch.Side, s Source) (*cluster, error) {
	t, err := newTopology(side, p.names[side], s.Bootstrap, s.ClientOptions, p.refresh, p.log)
	if err != nil {
		return nil, err
	}
	return &cluster{side: side, bootstrap: s.Bootstrap, topology: t, tls: s.TLS, listenerTLS: s.ListenerTLS}, nil
}

// tlsFor returns the TLS settings with which the clients of listener l are connected to the cluster's brokers, or nil for plaintext.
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
