package proxy

import (
	"fmt"

	"github.com/lockstep-kafka/lockstep/internal/network"
)

// BrokerListener says how the clients of a [Listener] enter one cluster. With the zero value, they log in themselves, at the listener
// of the brokers that Lockstep uses.
type BrokerListener struct {
	Port      int  // replaces that of each broker and bootstrap address, unless it is 0
	Plaintext bool // that port has no TLS
	// Swap makes the proxy verify the clients by Options.Users, and log in for them.
	Swap bool
}

// address turns one that Lockstep dials for itself into the clients' one.
func (b BrokerListener) address(own string) string { return network.WithPort(own, b.Port) }

// tellsApart fails if a broker would have the address of another one. Its clients would never find their leaders.
func (b BrokerListener) tellsApart(t *topology, id int32, addr string) error {
	for other, broker := range t.snap.Load().brokers {
		if b.Port != 0 && other != id && b.address(broker.addr) == b.address(addr) {
			return fmt.Errorf("brokers %d and %d of %s share a host, so port %d can't lead to both: remove it from the listener's key at",
				id, other, t.name, b.Port)
		}
	}
	return nil
}

func (f *listener) swapsAnywhere() bool { return f.At[0].Swap || f.At[1].Swap }
