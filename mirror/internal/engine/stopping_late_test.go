package engine

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
)

// A failover does not wait for a partition that has not begun. When that one runs at last, its clients are here.
func TestAStopDoesNotCatchUpAfterItsClientsHaveArrived(t *testing.T) {
	for name, c := range map[string]struct {
		st   epoch.Switch
		want ledger.State
	}{
		"behind the fence": {epoch.Switch{Seq: 2, Step: epoch.SwitchFenced, Lost: true}, epoch.StateMirroring},
		"pointed":          {epoch.Switch{Seq: 4, Side: epoch.SideDestination}, epoch.StateStopped},
	} {
		bubble.Sub(t, name, func(t *bubble.T) {
			a, b := newSite(t, "A"), newSite(t, "B")
			a.write(2)
			rec := &ledger.PartitionState{
				Mirror:     "m",
				Topic:      "t",
				State:      epoch.StateLogAlignment,
				Desired:    epoch.StateMirroring,
				StateEpoch: 1,
				Lineage:    "first",
			}
			b.store.switched = ledger.Switch{Switch: c.st}
			b.store.parts[partkey.Of("t", 0)] = &ledger.Partition{
				Topic: "t", Live: &ledger.LocalState{}, Record: rec, Log: &rec.Log,
				Command: &ledger.Command{
					Mirror:  "m",
					Topic:   "t",
					Seq:     1,
					Desired: epoch.StateStopped,
					CatchUp: true,
					By:      ledger.SwitchOrigin(2),
				},
			}
			b.mirrors(a)
			time.Sleep(time.Second)
			require.Equal(t, c.want, b.rec().State)
		})
	}
}
