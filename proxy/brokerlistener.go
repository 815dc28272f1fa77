package proxy

import (
	"fmt"

	"github.com/lockstep-kafka/lockstep/internal/network"
)

// BrokerListener selects the listener of a cluster's brokers to which the proxy connects the clients of a [Listener], and says how the
// clients log in there. With the zero value, clients log in themselves, at the brokers' listener that Lockstep uses for its own
// connections.
type BrokerListener struct {
	Port      int  // replaces the port of each broker and bootstrap address, unless 0
	Plaintext bool // the brokers use no TLS on this port
	// Swap makes the proxy verify the clients against Options.Users, and log in at the brokers on their behalf.
	Swap bool
}

// address converts the address at which Lockstep itself reaches a broker into the address to dial for clients.
func (b BrokerListener) address(own string) string { return network.WithPort(own, b.Port) }

// checkUniqueAddress returns an error if replacing the port would give broker id the same address as another broker. Clients would then
// never find their partitions' leaders.
func (b BrokerListener) checkUniqueAddress(t *topology, id int32, addr string) error {
	for other, broker := range t.snap.Load().brokers {
		if b.Port != 0 && other != id && b.address(broker.addr) == b.address(addr) {
			return fmt.Errorf("brokers %d and %d of %s share a host, so port %d can't lead to both: remove it from the listener's key at",
				id, other, t.name, b.Port)
		}
	}
	return nil
}

func (f *listener) swapsAnywhere() bool { return f.At[0].Swap || f.At[1].Swap }
