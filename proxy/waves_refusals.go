package proxy

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

var _ virtual.Doorkeeper = (*exchange)(nil)

// Refusals returns what the fronts have lately refused their clients because it lives on the other cluster.
func (p *Proxy) Refusals() []waves.Refusal { return p.strays.All() }

// TurnedAway implements [virtual.Doorkeeper].
func (x *exchange) TurnedAway(what string) { x.s.turnedAway(x.hdr.Key, what) }

func (s *session) turnedAway(key int16, what string) {
	if c := s.visit.client; c != nil && s.homes() != nil {
		s.p.strays.Note(waves.Refusal{
			Wave:   s.front.mirror,
			Client: c.ID,
			Host:   c.Host,
			API:    kmsg.NameForKey(key),
			What:   what,
			At:     s.active.UTC(),
		})
	}
}
