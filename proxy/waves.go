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

// withWaves returns f together with the Front of each of its waves. A wave shares the mirror's listeners, but has its own Front so that it
// can be switched by itself.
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

// assignSessions puts each of the mirror's client connections under the control of the right Front. Each wave has its own Front, although
// all waves share the mirror's listeners. A client without a wave gets f, the mirror's Front. If the new Front leads to another cluster,
// the connection moves as after a switch.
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
					// The wave's front has no cluster yet, so it would stall a client that f is serving. The wave's front takes the session
					// over later, when Front.Open gives it a cluster.
					continue
				}
				s.setFront(to)
				s.frontChanged()
			}
		})
	}
}

// sharedRoute chooses the route (the cluster and the request handler) with which a new wave begins. The argument is a route that was just
// created for the wave. If the wave's clients already use an equivalent route of the mirror, sharedRoute returns that route instead. A
// change of route would make their connections move as in a switch.
func (f *Front) sharedRoute(own *route) *route {
	r := f.parent.routing.Load().route
	if r == nil {
		// The mirror's front has never been open, so it has no route to share.
		return own
	}
	// If neither route's handler keeps state for one particular front, the mirror's route can serve the wave's clients too.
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

// identify finds the client's wave from the client id in its first request, and assigns the session to that wave's front. A client without
// a wave stays with the listener's front. identify returns false if more of the request's header must arrive first.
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
