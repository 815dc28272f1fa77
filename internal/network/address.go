package network

import (
	"net"
	"strconv"
)

// WithPort returns an address of the same host. Port 0 leaves it as it is.
func WithPort(addr string, port int) string {
	if host, _, err := net.SplitHostPort(addr); err == nil && port != 0 {
		return net.JoinHostPort(host, strconv.Itoa(port))
	}
	return addr
}
