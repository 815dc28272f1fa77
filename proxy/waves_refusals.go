package proxy

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/waves"
	"github.com/lockstep-kafka/lockstep/proxy/internal/virtual"
)

var _ virtual.RefusalObserver = (*exchange)(nil)

// Refusals returns the requests that the fronts have lately refused because their topic or group is in use on the other cluster.
func (p *Proxy) Refusals() []waves.Refusal { return p.refusals.All() }

// ObserveRefusal implements [virtual.RefusalObserver].
func (x *exchange) ObserveRefusal(what string) { x.s.recordRefusal(x.hdr.Key, what) }

func (s *session) recordRefusal(key int16, what string) {
	if c := s.frontState.client; c != nil && s.homes() != nil {
		s.p.refusals.Add(waves.Refusal{
			Wave:   s.front.mirror,
			Client: c.ID,
			Host:   c.Host,
			API:    kmsg.NameForKey(key),
			What:   what,
			At:     s.lastActive.UTC(),
		})
	}
}
