package gates_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

func TestOnlyWhatEndsByItselfIsPassing(t *testing.T) {
	states := func(all ...ledger.State) func(*rig) {
		return func(r *rig) {
			for i, s := range all {
				r.parts[i].Record.State = s
			}
		}
	}
	for says, c := range map[string]struct {
		passing bool
		spoil   func(*rig)
	}{
		"in LOG_ALIGNMENT":    {true, states(epoch.StateLogAlignment)},
		"follow a command":    {true, func(r *rig) { r.parts[1].Command = &ledger.Command{Seq: 1} }},
		"has yet to catch up": {true, func(r *rig) { r.src.produce(nearOffsets + 1); r.parts = r.parts[1:] }},
		"is STOPPED":          {false, states(epoch.StateStopped)},
		"is PAUSED":           {false, states(epoch.StateLogAlignment, epoch.StatePaused)},
		"about to start again": {true, func(r *rig) {
			r.parts[1].Record.State, r.Restarts = epoch.StateStopped, func(*ledger.Partition) bool { return true }
		}},
		"2 partitions (orders-0, orders-1) are being set up": {true, func(r *rig) { r.parts = nil }},
		"are being set up": {true, func(r *rig) {
			_, err := r.src.adm.CreateTopic(r.t.Context(), mostArriving+1, 1, nil, "orders2")
			require.NoError(r.t, err)
		}},
	} {
		bubble.Sub(t, says, func(t *bubble.T) {
			r := newRig(t, 2)
			c.spoil(r)
			check, text := &switchover.Check{Gates: r.run()}, ""
			for _, g := range check.Gates {
				if g.Level == switchover.No {
					text += g.Text
				}
			}
			require.Contains(t, text, says)
			require.Equal(t, c.passing, check.RefusedTransiently(false), text)
			require.False(t, check.RefusedTransiently(true), "a forced switch waits for none of these")
		})
	}
}
