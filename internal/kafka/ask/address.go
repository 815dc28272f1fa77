package ask

import (
	"net"
	"strconv"

	"github.com/twmb/franz-go/pkg/kadm"
)

// Address returns the address that a broker advertises in the metadata, as host:port.
func Address(b kadm.BrokerDetail) string { return net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port))) }
