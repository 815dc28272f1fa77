package proxy

import (
	"fmt"

	"github.com/lockstep-kafka/lockstep/internal/network"
)

// BrokerListener says how the clients of a [Listener] reach one cluster: at which port of the brokers, with or without TLS, and whether the
// proxy logs in on their behalf. With the zero value, clients use the same port as Lockstep itself, and their logins pass through.
type BrokerListener struct {
	Port      int  // replaces the port of each broker and bootstrap address, unless 0
	Plaintext bool // the brokers use no TLS on this port
	// Swap makes the proxy verify the clients against Options.Users, and log in at the brokers on their behalf.
	Swap bool
}

// address returns the broker address that the proxy dials on a client's behalf. The argument is the address at which Lockstep's own
// connections reach that broker.
func (b BrokerListener) address(own string) string { return network.WithPort(own, b.Port) }

// checkUniqueAddress returns an error if b.Port is set, and the given broker shares its host with another broker. The proxy would dial both
// brokers at the same host and port, so clients would never find their partitions' leaders.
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
