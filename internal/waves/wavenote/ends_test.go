package wavenote

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

type oneNote struct{ n *ledger.Note }

func (o oneNote) Note(_, _ string) *ledger.Note { return o.n }

func TestAnEndThatWasToldHoldsUntilAStopOrACut(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*ledger.PartitionState)
		want   int64
	}{
		"an election or another wave's way back raises the epoch": {
			func(r *ledger.PartitionState) { r.Log.Bump += 1000; r.StateEpoch++ }, 11,
		},
		"a cut":         {func(r *ledger.PartitionState) { r.CutAt++ }, 0},
		"a stop":        {func(r *ledger.PartitionState) { r.State = epoch.StateStopped }, 0},
		"another topic": {func(r *ledger.PartitionState) { r.TopicID[0]++ }, 0},
	} {
		p := &ledger.Partition{Topic: "orders", Record: &ledger.PartitionState{State: epoch.StateMirroring, CutAt: 2}}
		ends := Ends{}
		ends.Add(p, 10, 11)
		c.change(p.Record)
		require.Equal(t, c.want, EndAtSwitch(oneNote{EndsNote.New("readers", ends)}, "readers", p).High, name)
	}
}
