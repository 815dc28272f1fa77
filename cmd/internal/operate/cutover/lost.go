package cutover

import (
	"context"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// awaitSide waits while a lost ledger leaves it unknown where the clients of a mirror's front are. The front would
// otherwise send clients that were switched back to the source. It returns false if ctx ends first.
func (s *Service) awaitSide(ctx context.Context, mirror string) bool {
	view := s.o.View
	known := func() bool {
		return s.front(mirror) == nil || view.Switch(mirror).Seq > 0 ||
			!slices.ContainsFunc(view.All(), func(p *ledger.Partition) bool { return p.Lost() != nil })
	}
	if !known() {
		s.o.Logger.Error("the front stays shut until the ledger is imported or rebuilt, because only that knew on which cluster its clients are", "mirror", mirror)
	}
	return until(ctx, view.SwitchChanged, known)
}
