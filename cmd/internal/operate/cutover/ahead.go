package cutover

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// This file has what comes before the fence, while clients go on working.

const (
	// passLimit is how long a request waits for gates that open by themselves. It is short, because the verb can't be
	// interrupted meanwhile. The verb repeats the request instead.
	passLimit = 3 * time.Second
	// aheadLimit leaves most of armLimit to the acknowledgements.
	aheadLimit = 5 * time.Second
)

// planToArm is plan, but waits a moment for gates that open by themselves. A check that has said yes may be followed by
// such a state, as when the mirror begins to follow the other cluster after a switch.
func (s *Service) planToArm(ctx context.Context, r Request) (*plan, error) {
	for began, pauses := time.Now(), backoff.New(retryPause/5, 2*retryPause); ; {
		p, err := s.plan(ctx, r)
		if err != nil || !p.check.Passing(r.Force) || time.Since(began) >= passLimit || !pauses.Sleep(ctx) {
			return p, err
		}
	}
}

// Passing reports whether a switch is refused only for states that pass by themselves. c may be nil.
func (c *Check) Passing(force bool) bool {
	return c != nil && obstacle(c.Gates, force) != nil && obstacle(slices.DeleteFunc(slices.Clone(c.Gates), func(g Gate) bool { return g.Passing }), force) == nil
}

// readAhead lets this instance's partitions prepare for their stop. An instance does so before it holds transactions back and
// acknowledges ARMED, so that no client waits for it.
func (s *Service) readAhead(ctx context.Context, mirror string) {
	if s.o.ReadAhead != nil {
		ctx, cancel := context.WithTimeout(ctx, aheadLimit)
		defer cancel()
		s.o.ReadAhead(ctx, mirror)
	}
}
