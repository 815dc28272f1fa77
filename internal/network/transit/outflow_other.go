//go:build !linux

package transit

import "net"

func outflowOf(net.Conn) outflow { return nil }
