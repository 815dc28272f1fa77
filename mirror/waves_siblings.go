package mirror

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// The clients of another mirror of the same source may read this mirror's topics, and move before them. Their groups then
// belong to the destination, and the copies must be ready for them (W31).

// siblingPace is the time between two checkpoints that a sibling's switch waits for.
const siblingPace = 10 * time.Millisecond

func (s *source) siblings() []wavenote.Sibling {
	if s.cluster() == "" {
		return nil
	}
	return wavenote.Siblings(s.m.opts.View, s.o.Name, s.cluster())
}

func (s *source) goneGroups() []string { return wavenote.Gone(s.siblings()) }

// hasMoved returns the test for the groups that have come to the destination with any wave or mirror of this source. Those behind a
// fence have not, because their switch still carries their configs.
func (s *source) hasMoved() func(group string) bool {
	view := s.m.opts.View
	switched := wavenote.Siblings(view, "", s.cluster())
	return func(group string) bool {
		for _, o := range switched {
			if _, along := slices.BinarySearch(o.Groups, group); along && view.ClientLocation(o.Name).OnThisCluster {
				return true
			}
		}
		return s.o.Waves != nil && view.ClientLocation(s.o.Waves.OfGroup(group)).OnThisCluster
	}
}

// serveSiblings does the mirrors' part in the switches of their siblings. Its result fires when that is due again, and is nil if
// only a change of a switch makes it so.
func (m *Manager) serveSiblings(ctx context.Context) (again <-chan time.Time) {
	for _, s := range m.sources {
		raise := m.opts.View.ClientLocation(s.o.Name).EpochRaise
		var inputs []string
		for _, x := range s.siblings() {
			raise = max(raise, x.Switch.Raise)
			if st := x.Switch; st.Side == epoch.SideSource && st.Step == epoch.SwitchFenced && !st.Lost {
				inputs = append(inputs, x.Inputs...)
				again = time.After(siblingPace)
			}
		}
		s.engine.SetFrontEpochRaise(raise)
		m.save(ctx, s, s.engine.CheckpointsOf(inputs))
	}
	return again
}

// SettleGroups returns when the commits have ended that the mirrors had begun before the call. Later ones leave out the groups
// that the view shows behind the fence of another mirror.
func (m *Manager) SettleGroups(ctx context.Context) error {
	for _, s := range m.sources {
		if s.groups != nil && len(s.goneGroups()) > 0 {
			if err := s.groups.Settle(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}
