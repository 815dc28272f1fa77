package mirror

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// Siblings are mirrors or waves that have the same source. A sibling's clients may read this mirror's topics, and may be switched before
// these topics are. Their consumer groups then belong to the destination, and this mirror's copies must be ready for them (W31).

// siblingCheckpointEvery is how often checkpoints are written to the ledger while the switch of another mirror of the same source waits for
// them.
const siblingCheckpointEvery = 10 * time.Millisecond

func (s *runningMirror) siblings() []wavenote.Sibling {
	if s.sourceID() == "" {
		return nil
	}
	return wavenote.Siblings(s.m.opts.View, s.o.Name, s.sourceID())
}

func (s *runningMirror) movedGroups() []string { return wavenote.MovedGroups(s.siblings()) }

// hasMoved returns a function that reports whether a consumer group has moved to the destination with any wave or mirror of this source. A
// group whose switch is still FENCED doesn't count as moved, because that switch still copies the group's configs.
func (s *runningMirror) hasMoved() func(group string) bool {
	view := s.m.opts.View
	switched := wavenote.Siblings(view, "", s.sourceID())
	return func(group string) bool {
		for _, o := range switched {
			if _, along := slices.BinarySearch(o.Groups, group); along && view.ClientLocation(o.Name).OnThisCluster {
				return true
			}
		}
		return s.o.Waves != nil && view.ClientLocation(s.o.Waves.OfGroup(group)).OnThisCluster
	}
}

// serveSiblings does what each mirror must do for the switches of other mirrors and waves of the same source. The returned channel fires
// when serveSiblings must be called again. It is nil if another call is needed only after a switch has changed.
func (m *Manager) serveSiblings(ctx context.Context) (again <-chan time.Time) {
	for _, s := range m.mirrors {
		raise := m.opts.View.ClientLocation(s.o.Name).EpochRaise
		var inputs []string
		for _, x := range s.siblings() {
			raise = max(raise, x.Switch.Raise)
			if st := x.Switch; st.Side == epoch.SideSource && st.Step == epoch.SwitchFenced && !st.Lost {
				inputs = append(inputs, x.Inputs...)
				again = time.After(siblingCheckpointEvery)
			}
		}
		s.engine.SetFrontEpochRaise(raise)
		m.saveCheckpoints(ctx, s, s.engine.CheckpointsOf(inputs))
	}
	return again
}

// SettleGroups waits for the offset commits that the mirrors had begun before the call. Later commits skip the groups that a FENCED switch
// of another mirror is moving, once this instance has read that state from the ledger.
func (m *Manager) SettleGroups(ctx context.Context) error {
	for _, s := range m.mirrors {
		if s.groups != nil && len(s.movedGroups()) > 0 {
			if err := s.groups.AwaitWrites(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}
