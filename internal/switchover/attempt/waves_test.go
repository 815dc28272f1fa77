package attempt

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// withWaves returns a service that does not run, and whose mirror has the waves early and late. Each names what begins with its name.
func (r *rig) withWaves() *switchLeader {
	wave := func(name string) waves.Wave {
		return waves.Wave{Name: name, Topics: []string{name + ".*"}, Groups: []string{name + ".*"}}
	}
	sel, err := waves.Select(testMirror, wave("early"), wave("late"))
	require.NoError(r.t, err)
	o := r.owner.ClusterPart
	s := newService(o.ID, &switchover.ClusterPart{
		View:    o.View,
		Writer:  o.Writer,
		Control: o.Control,
		Logger:  o.Logger,
	}, nil).leaders[sites.Second]
	s.Whole = testMirror // as with read_only; no other name in the one ledger may take its state from this mirror
	mirrors := map[string]*switchover.Mirror{}
	for _, name := range append(sel.Waves(), testMirror) {
		mirrors[name] = &switchover.Mirror{
			Clusters: switchover.Clusters{
				Mirror: name,
				Source: r.source,
				Topic:  func(topic string) bool { return sel.OfTopic(topic) == name },
			},
			Waves: sel,
		}
	}
	s.SetMirrors(mirrors)
	return s
}

// move stores that a wave's clients are on the destination.
func (r *rig) move(s *switchLeader, wave string) {
	for st := s.State(wave); st.State() != "POINTED"; st = s.State(wave) {
		require.NoError(r.t, s.Store(r.t.Context(), wave, ledger.Switch{Switch: st.Next(), LimitMillis: patience.Milliseconds()}))
	}
}

func TestTheLastSwitchNamesTheWavesThatAreLeft(t *testing.T) {
	bubble.Test(t, func(t *bubble.T) {
		r := newRig(t)
		s := r.withWaves()
		all := request{Move: switchover.Move{Mirror: testMirror, To: sites.Second, Force: true}, allClients: true}
		for _, left := range [][]string{{"early", "late"}, {"late"}} {
			p := s.makePlan(t.Context(), all, s.Mirrors()[testMirror])
			g := switchover.Obstacle(p.check.Gates, true)
			require.NotNil(t, g)
			require.Contains(t, g.Text, "wave "+strings.Join(left, ", ")+" are")
			require.Contains(t, g.Remedy, "`lockstep switch --mirror "+left[0]+" --to destination`")
			require.Empty(t, s.WavesLeft(switchover.Move{Mirror: left[0], To: sites.Second}))
			require.Empty(t, s.WavesLeft(switchover.Move{Mirror: testMirror, To: sites.Second, Lost: true}), "that takes them along")
			r.move(s, left[0])
		}
		require.Empty(t, s.WavesLeft(all.Move))
	})
}
