package mirror

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ratelimit/ratenote"
	"github.com/lockstep-kafka/lockstep/internal/turn"
)

// shareEvery is how soon a new limit takes effect.
const shareEvery = 500 * time.Millisecond

// configuredLimit returns the limit in bytes per second that counts unless a verb has set one.
func (s *source) configuredLimit() int64 {
	if f := s.m.opts.MaxBytesPerSecond; f != nil {
		return f(s.o.Name)
	}
	return 0
}

func (s *source) limited() bool {
	return ratenote.Limit(s.m.opts.View, s.o.Name, s.configuredLimit()) > 0
}

// followLimits paces the sharing of those limits that are set, or have just been. It also places the waves' lanes, which
// depend on limits and switches.
func (c *common) followLimits(ctx context.Context) {
	tick := time.NewTicker(shareEvery)
	defer tick.Stop()
	for due := true; ctx.Err() == nil; {
		changed := c.parts[0].m.opts.View.SwitchChanged()
		for _, s := range c.parts {
			limited := s.limited()
			s.placeLanes(limited)
			if due && (limited || s.limiting.Load()) {
				s.limits.Wake()
			}
		}
		select {
		case <-tick.C:
			due = true
		case <-changed:
			due = false
		case <-ctx.Done():
		}
	}
}

// placeLanes gives a wave fetchers and writers of its own while it has a limit, or a switch waits for its copies.
func (s *source) placeLanes(limited bool) {
	s.engine.Workers().SetDedicated(limited || s.switching())
}

// shareLimit keeps the engine at this instance's share of the mirror's limit in bytes per second, until ctx ends.
func (s *source) shareLimit(ctx context.Context) {
	x := ratenote.Sharer{Mirror: s.o.Name, View: s.m.opts.View, Writer: s.m.opts.Writer, Limiter: &s.engine.Workers().Limit}
	for turn.Wait(ctx, s.limits) {
		if err := x.Step(ctx, time.Now(), s.configuredLimit(), s.m.owned.List()); err != nil && ctx.Err() == nil {
			s.log.Debug("the other instances were not told of this one's traffic", "err", err)
		}
		s.limiting.Store(x.Limiting())
	}
}
