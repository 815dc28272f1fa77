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

// A wave has a front without a listener. A connection of its mirror's listeners gets that front before it gets a broker, and so
// before its login.

// split is a mirror's selection with the fronts of its waves. It is immutable.
type split struct {
	*waves.Selection
	fronts map[string]*Front
}

// SetWaves says which of the front's clients belong to waves, and returns their fronts by name. That of a new wave starts shut,
// and takes over the open connections at its first Open. SetWaves does not block.
func (f *Front) SetWaves(s *waves.Selection) map[string]*Front {
	f.mu.Lock()
	defer f.mu.Unlock()
	next := &split{s, map[string]*Front{}}
	had := f.waveFronts()
	for _, name := range s.Waves() {
		next.fronts[name] = had[name]
		if had[name] == nil {
			w := &Front{p: f.p, mirror: name, whole: f, writer: f.writer, twin: f.twin, gates: f.gates}
			w.routing.Store(&routing{level: levelShut})
			next.fronts[name] = w
		}
	}
	if len(next.fronts) > 0 || len(had) > 0 {
		f.split.Store(next)
		f.sortSessions()
	}
	return maps.Clone(next.fronts)
}

func (f *Front) waveFronts() map[string]*Front {
	if s := f.split.Load(); s != nil {
		return s.fronts
	}
	return nil
}

// root returns the front that has the listeners and the source.
func (f *Front) root() *Front {
	if f.whole != nil {
		return f.whole
	}
	return f
}

// family returns a root and the fronts of its waves.
func (f *Front) family() []*Front { return slices.AppendSeq([]*Front{f}, maps.Values(f.waveFronts())) }

// frontFor returns the front of one of a root's clients.
func (f *Front) frontFor(c clients.Client) *Front {
	if s := f.split.Load(); s != nil {
		if w := s.fronts[s.OfClient(c)]; w != nil {
			return w
		}
	}
	return f
}

// sortSessions gives each session of f's listeners the front of its client's wave, or else f, the mirror's own front. If that front
// leads to another cluster, the session follows as after a switch.
func (f *Front) sortSessions() {
	for _, l := range f.p.engine.loops {
		l.Post(func() {
			for s := range l.sessions {
				if s.listener.front != f || s.visit.client == nil {
					continue
				}
				to := f.frontFor(*s.visit.client)
				if to == s.front {
					continue
				}
				if s.route != nil && to.routing.Load().route == nil && s.front == f {
					// The wave's front has no route to a cluster yet, so it would stall a client that f is serving. It takes the
					// session over at its first Open.
					continue
				}
				s.join(to)
				s.gateChanged()
			}
		})
	}
}

// shared chooses a wave's first route, which is a cluster and the handler through which clients see it. It prefers the route of the
// mirror's front (f.whole) to own if the two are alike, because a new route would make the wave's connections move as in a switch.
func (f *Front) shared(own *route) *route {
	r := f.whole.routing.Load().route
	if r == nil {
		// The mirror's front has never been open, so it has no route to share.
		return own
	}
	// A plain route's handler knows nothing of its front, so it can serve the wave's clients too.
	if r.plain && own.plain && r.cluster == own.cluster {
		return r
	}
	return own
}

// needsNoSource reports whether all of a root's clients are on the destination.
func (f *Front) needsNoSource() bool {
	return !slices.ContainsFunc(f.family(), func(f *Front) bool { return !f.showsDestination() })
}

func (s *session) join(f *Front) {
	for front, by := range map[*Front]int64{s.front: -1, f: 1} {
		front.tally.open.Add(by)
		if s.upstream != nil {
			front.tally.routed.Add(by)
		}
	}
	s.front = f
	s.visit.settling = settling{}
	if s.swap != nil {
		s.swap.front.Store(f)
	}
	s.beginHearing()
}

// identify gives a session its front, by the header of its first request. It returns false if more of that must come first.
func (s *session) identify() bool {
	f := s.listener.front
	if f == nil || s.visit.client != nil {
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
	s.visit.client = c
	if f.frontFor(*c) != f {
		s.join(f.frontFor(*c))
	}
	return true
}
