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

// visitors counts the open connections of each client.
type visitors struct {
	mu   sync.Mutex
	open map[clientnote.Client]int
	left time.Time // when a connection last closed, or else when the proxy was first asked
}

// introduce counts a session at its first request that does more than ask for versions, which health checks do too. The count shows
// operators which clients still come through Lockstep. start is the beginning of the request, with its size.
func (s *session) introduce(head requestHead, start []byte) {
	switch {
	case s.visitor != nil:
		// The session has been counted already.
		return
	case s.listener.inner != nil:
		// The connection comes from within this process, and is no further client.
		return
	case head.key == protocol.KeyApiVersions:
		// It may be a mere health check.
		return
	case head.verdict == reqToken:
		// The frame is a bare SASL token, as after SaslHandshake v0. It has no header, and so no client id.
		return
	}

	s.visitor = &clientnote.Client{Host: s.ip.String()}
	const at = protocol.FrameSizeLen + minRequest + 2
	if len(start) >= at { // otherwise the header came in pieces, and the address must do
		length := max(int(int16(binary.BigEndian.Uint16(start[at-2:]))), 0)
		s.visitor.ID = clientnote.Name(start[at:min(at+length, len(start))])
	}
	v := &s.p.visitors
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.open == nil {
		v.open = map[clientnote.Client]int{}
	}
	v.open[*s.visitor]++
}

// gone takes a closed connection out. c is nil if it was never counted.
func (v *visitors) gone(c *clientnote.Client) {
	if c == nil {
		return
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.open[*c]--
	if v.open[*c] == 0 {
		delete(v.open, *c)
	}
	v.left = time.Now()
}

// Census returns who comes through the proxy now.
func (p *Proxy) Census() (c clientnote.Census) {
	if p.handlers != nil {
		c.Stragglers = p.handlers.Stragglers()
	}
	v := &p.visitors
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.left.IsZero() {
		v.left = time.Now()
	}
	c.Clients = slices.Collect(maps.Keys(v.open))
	if len(c.Clients) == 0 {
		c.Left = v.left
	}
	return c
}
