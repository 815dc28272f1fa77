package mirror

import (
	"context"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/waves/wavenote"
)

// Siblings are mirrors or waves that have the same source. A sibling's switch may move consumers that read this mirror's topics, while
// these topics are still being mirrored. The consumers then read the copies, and commit their offsets on the destination. So the copies
// must already contain all that these consumers have read (W31).

// siblingCheckpointEvery is how often a mirror writes its positions to the ledger while another mirror of the same source is being
// switched. The consumers that move may read this mirror's topics. That switch therefore waits until the ledger shows that these topics are
// copied far enough.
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

// serveSiblings helps the switches that move consumers of a mirror's topics along with another mirror or wave of the same source. It makes
// each mirror raise the leader epoch that clients see as far as these switches do. While such a switch is FENCED, it also writes to the
// ledger how far the consumers' topics are copied.
//
// The returned channel fires when serveSiblings must be called again. It is nil if another call is needed only after a switch has changed.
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

// SettleGroups waits until the offset commits that the mirrors have in flight to the destination have ended. A switch needs this when it
// moves consumer groups whose offsets a different mirror copies. Once this instance has read from the ledger that the switch is FENCED,
// that mirror begins no new commits for these groups.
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
