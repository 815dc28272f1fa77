// Package valvetest lets a test cut an instance off from its clusters.
package valvetest

import (
	"context"
	"errors"
	"net"
	"sync"
)

// Valve is a dialer that can be shut. The zero value is open.
type Valve struct {
	mu    sync.Mutex
	shut  bool
	conns []net.Conn
}

// Dial connects to host unless the valve is shut.
func (d *Valve) Dial(ctx context.Context, network, host string) (net.Conn, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.shut {
		return nil, errors.New("valve is shut")
	}
	var nd net.Dialer
	c, err := nd.DialContext(ctx, network, host)
	if err == nil {
		d.conns = append(d.conns, c)
	}
	return c, err
}

// Set opens or shuts the valve. Shutting it also closes all its connections.
func (d *Valve) Set(shut bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.shut = shut
	if shut {
		for _, c := range d.conns {
			_ = c.Close()
		}
		d.conns = nil
	}
}
