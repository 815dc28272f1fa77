package network

import (
	"net"
	"strconv"
)

// WithPort returns addr with its port replaced. If port is 0, it returns addr unchanged.
func WithPort(addr string, port int) string {
	if host, _, err := net.SplitHostPort(addr); err == nil && port != 0 {
		return net.JoinHostPort(host, strconv.Itoa(port))
	}
	return addr
}
