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

// followLimits regularly wakes shareLimit for each mirror or wave of this source that has a rate limit, or has just lost its limit. It also
// decides which waves get fetchers and writers of their own (see separateWorkers).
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

// separateWorkers gives a wave fetchers and writers of its own while it has a rate limit, or while a switch waits for its copies.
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
