package mirror

import (
	"context"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ctxsync"
	"github.com/lockstep-kafka/lockstep/internal/ratelimit/ratenote"
)

// shareEvery is how often a mirror's rate limit is divided among the instances, and so how soon a new limit takes effect.
const shareEvery = 500 * time.Millisecond

// configuredLimit returns the configured limit in bytes per second. It applies unless an operator's command has set another limit.
func (s *runningMirror) configuredLimit() int64 {
	if f := s.m.opts.MaxBytesPerSecond; f != nil {
		return f(s.o.Name)
	}
	return 0
}

func (s *runningMirror) limited() bool {
	return ratenote.Limit(s.m.opts.View, s.o.Name, s.configuredLimit()) > 0
}

// followLimits regularly triggers a new division of each rate limit among the instances, for the mirror and each of its waves. It triggers
// one more after a limit has been removed, so that the throttling ends. It also decides which waves get their own fetchers and writers (see
// separateWorkers).
func (c *sharedSource) followLimits(ctx context.Context) {
	tick := time.NewTicker(shareEvery)
	defer tick.Stop()
	for due := true; ctx.Err() == nil; {
		changed := c.parts[0].m.opts.View.SwitchChanged()
		for _, s := range c.parts {
			limited := s.limited()
			s.separateWorkers(limited)
			if due && (limited || s.limiting.Load()) {
				s.limitWake.Wake()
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

// separateWorkers decides whether a wave uses its own fetchers and writers, instead of those that all waves share. The wave uses its own
// while it has a rate limit, or while it is being switched.
func (s *runningMirror) separateWorkers(limited bool) {
	s.engine.Workers().SetDedicated(limited || s.switching())
}

// shareLimit keeps the engine at this instance's share of the mirror's limit in bytes per second, until ctx ends.
func (s *runningMirror) shareLimit(ctx context.Context) {
	x := ratenote.Sharer{Mirror: s.o.Name, View: s.m.opts.View, Writer: s.m.opts.Writer, Limiter: &s.engine.Workers().Limit}
	for ctxsync.Wait(ctx, s.limitWake) {
		if err := x.Step(ctx, time.Now(), s.configuredLimit(), s.m.owned.List()); err != nil && ctx.Err() == nil {
			s.log.Debug("the other instances were not told of this one's traffic", "err", err)
		}
		s.limiting.Store(x.Limiting())
	}
}
