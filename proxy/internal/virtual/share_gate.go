package virtual

import (
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// A front may keep records back that the other cluster lacks. The broker counts a delivery all the same, and gives a record up
// after a few. So while a partition's copy lags, it leaves the broker's share sessions, even if its topic is no mirror topic (Z9).

// shareGate is the gate of the front that shows the handlers' cluster. Its zero value has none.
type shareGate struct {
	gate zeroloss.Gate
	seen atomic.Bool // it has been active
}

// Protect must be called before any client's request is handled.
func (h *Handlers) Protect(g zeroloss.Gate) { h.shareGate.gate = g }

// used reports whether the proxy keeps all share sessions. That never ends, because it must bring back the partitions that have left.
func (s *shareGate) used() bool {
	if s.gate != nil && !s.seen.Load() && s.gate.Active() {
		s.seen.Store(true)
	}
	return s.seen.Load()
}

func (s *shareGate) lags(p *sharePart) bool {
	return s.seen.Load() && s.gate.Lags(p.shown, p.partition)
}
