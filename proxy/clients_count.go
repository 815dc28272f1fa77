package proxy

import (
	"encoding/binary"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// clientCounts counts the open connections of each client, so that operators can see which clients still connect through Lockstep.
type clientCounts struct {
	mu        sync.Mutex
	open      map[clientnote.Client]int
	lastClose time.Time // when a connection last closed, or else when Census was first called
}

// countClient counts the session's client at its first request other than ApiVersions, because health checks send ApiVersions too. The
// count shows operators which clients still connect through Lockstep. start is the beginning of the request, including its size field.
func (s *session) countClient(head requestHead, start []byte) {
	switch {
	case s.countedAs != nil:
		// The session has been counted already.
		return
	case s.listener.inProcess != nil:
		// The connection comes from within this process, so it doesn't count as a client.
		return
	case head.key == protocol.KeyApiVersions:
		// An ApiVersions request may be a mere health check.
		return
	case head.kind == reqToken:
		// The frame is a bare SASL token, as after SaslHandshake v0. It has no header, and so no client id.
		return
	}

	s.countedAs = &clientnote.Client{Host: s.ip.String()}
	const at = protocol.FrameSizeLen + minRequest + 2
	if len(start) >= at { // Otherwise the header arrived in pieces, and only the address identifies the client.
		length := max(int(int16(binary.BigEndian.Uint16(start[at-2:]))), 0)
		s.countedAs.ID = clientnote.Name(start[at:min(at+length, len(start))])
	}
	v := &s.p.clientCounts
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.open == nil {
		v.open = map[clientnote.Client]int{}
	}
	v.open[*s.countedAs]++
}

// remove subtracts a closed connection of client c. c is nil if the connection was never counted.
func (v *clientCounts) remove(c *clientnote.Client) {
	if c == nil {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.open[*c]--
	if v.open[*c] == 0 {
		delete(v.open, *c)
	}
	v.lastClose = time.Now()
}

// Census returns the clients that are connected through the proxy now.
func (p *Proxy) Census() (c clientnote.Census) {
	if p.handlers != nil {
		c.Stragglers = p.handlers.Stragglers()
	}
	v := &p.clientCounts
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.lastClose.IsZero() {
		v.lastClose = time.Now()
	}
	c.Clients = slices.Collect(maps.Keys(v.open))
	if len(c.Clients) == 0 {
		c.Left = v.lastClose
	}
	return c
}
