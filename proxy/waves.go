package proxy

import (
	"encoding/binary"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/clients"
	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/protocol"
)

// A wave has its own front, but no listener. Its clients connect to the listeners of the wave's mirror. Each connection is assigned to its
// wave's front before it gets a broker, and so before its login.

// waveFrontSet holds the rules that assign a mirror's clients to waves, together with the front of each wave. It is immutable.
type waveFrontSet struct {
	*waves.Selection
	fronts map[string]*Front
}

// SetWaves sets which of the front's clients belong to which wave, and returns the waves' fronts by name. The front of a new wave lets no
// request pass until its first Open, and takes over the wave's open connections then. SetWaves does not block.
func (f *Front) SetWaves(s *waves.Selection) map[string]*Front {
	f.mu.Lock()
	defer f.mu.Unlock()
	next := &waveFrontSet{s, map[string]*Front{}}
	had := f.waveFronts()
	for _, name := range s.Waves() {
		next.fronts[name] = had[name]
		if had[name] == nil {
			w := &Front{p: f.p, mirror: name, parent: f, writer: f.writer, sourceLedger: f.sourceLedger, policies: f.policies}
			w.routing.Store(&routing{level: levelShut})
			next.fronts[name] = w
		}
	}
	if len(next.fronts) > 0 || len(had) > 0 {
		f.waveSet.Store(next)
		f.assignSessions()
	}
	return maps.Clone(next.fronts)
}

func (f *Front) waveFronts() map[string]*Front {
	if s := f.waveSet.Load(); s != nil {
		return s.fronts
	}
	return nil
}

// root returns the mirror's own front, which has the listeners and the source. That is f itself, unless f is a wave's front.
func (f *Front) root() *Front {
	if f.parent != nil {
		return f.parent
	}
	return f
}

// withWaves returns the mirror's front f and the fronts of its waves.
func (f *Front) withWaves() []*Front {
	return slices.AppendSeq([]*Front{f}, maps.Values(f.waveFronts()))
}

// frontFor returns the front of client c's wave, or the mirror's front f if c belongs to no wave.
func (f *Front) frontFor(c clients.Client) *Front {
	if s := f.waveSet.Load(); s != nil {
		if w := s.fronts[s.OfClient(c)]; w != nil {
			return w
		}
	}
	return f
}

// assignSessions assigns each session of f's listeners to the front of its client's wave. A client without a wave gets f, the mirror's own
// front. If the new front leads to another cluster, the session moves as after a switch.
func (f *Front) assignSessions() {
	for _, l := range f.p.pool.loops {
		l.Post(func() {
			for s := range l.sessions {
				if s.listener.front != f || s.frontState.client == nil {
					continue
				}
				to := f.frontFor(*s.frontState.client)
				if to == s.front {
					continue
				}
				if s.route != nil && to.routing.Load().route == nil && s.front == f {
					// The wave's front has not been opened yet, so it would stall a client that f is serving. The wave's front takes the
					// session over at its first Open.
					continue
				}
				s.setFront(to)
				s.frontChanged()
			}
		})
	}
}

// sharedRoute chooses the first route of a wave's front: the cluster and the request handler for the wave's clients. It returns the route
// of the mirror's front if that is equivalent to the new route own, and otherwise returns own. A new route would make the wave's
// connections move as in a switch.
func (f *Front) sharedRoute(own *route) *route {
	r := f.parent.routing.Load().route
	if r == nil {
		// The mirror's front has never been open, so it has no route to share.
		return own
	}
	// A plain route's handler has no state that belongs to one front, so it can serve the wave's clients too.
	if r.plain && own.plain && r.cluster == own.cluster {
		return r
	}
	return own
}

// needsNoSource reports whether the mirror's front f and the fronts of all its waves pass their clients to the destination.
func (f *Front) needsNoSource() bool {
	return !slices.ContainsFunc(f.withWaves(), func(f *Front) bool { return !f.routesToDestination() })
}

func (s *session) setFront(f *Front) {
	for front, by := range map[*Front]int64{s.front: -1, f: 1} {
		front.stats.open.Add(by)
		if s.upstream != nil {
			front.stats.routed.Add(by)
		}
	}
	s.front = f
	s.frontState.settle = settleState{}
	if s.swap != nil {
		s.swap.front.Store(f)
	}
	s.beginSampling()
}

// identify assigns the session to its front, by the client id in its first request. It returns false if more of that request's header must
// arrive first.
func (s *session) identify() bool {
	f := s.listener.front
	if f == nil || s.frontState.client != nil {
		return true
	}
	const at = protocol.FrameSizeLen + minRequest + 2
	size := protocol.FrameSizeLen + int(binary.BigEndian.Uint32(s.pending))
	end := at
	if len(s.pending) >= at {
		end += max(int(int16(binary.BigEndian.Uint16(s.pending[at-2:]))), 0)
	}
	c := &clients.Client{Front: f.mirror, Host: s.ip.String()}
	if end <= min(size, len(s.pending)) {
		c.ID = clientnote.Name(s.pending[at:end])
	} else if len(s.pending) < min(size, end) {
		return false
	}
	if s.cert != nil {
		c.Subject = s.cert.Subject.String()
	}
	s.frontState.client = c
	if f.frontFor(*c) != f {
		s.setFront(f.frontFor(*c))
	}
	return true
}
