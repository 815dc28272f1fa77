package verdict

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/detach/clientnote"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

func TestWhenLockstepCanBeSwitchedOff(t *testing.T) {
	now := time.Unix(1e9, 0)
	long := now.Add(-clientnote.IdlePeriod)
	judge := func(clients clientnote.Census, second PartitionFacts) *Result {
		c := &LedgerCounts{Name: "dc1"}
		for topic, e := range map[string]PartitionFacts{"a": {Detach: ledger.Detached}, "b": second} {
			e.Partition = &ledger.Partition{Topic: topic, Record: &ledger.PartitionState{State: epoch.StateStopped}}
			c.Count(e)
		}
		return Judge(&Facts{Now: now, LedgerRead: now, LedgerFresh: true, Mirrors: []*LedgerCounts{c}, Clients: &clients})
	}
	detached := PartitionFacts{Detach: ledger.Detached}
	res := judge(clientnote.Census{Left: long}, detached)
	require.True(t, res.Dispensable)
	require.NotContains(t, res.Next.Text, "login")
	require.Equal(t, "Detached: Lockstep can be switched off, because it has had no client for 10 min", res.Text)

	for want, res := range map[string]*Result{
		"no client for 30 s; after 10 min": judge(clientnote.Census{Left: now.Add(-30 * time.Second)}, detached),
		"still has 1 client":               judge(clientnote.Census{Clients: []clientnote.Client{{ID: "`x`", Host: "10.0.0.1"}}}, detached),
		"not known yet":                    judge(clientnote.Census{Left: long, Silent: []string{"i2"}}, detached),
		"Failed over":                      judge(clientnote.Census{Left: long}, PartitionFacts{}),
		"Failed over: ":                    judge(clientnote.Census{Left: long}, PartitionFacts{Detach: ledger.Detached, Levelling: true}),
	} {
		require.Contains(t, res.Text, want)
		require.False(t, res.Dispensable, want)
		if len(res.Clients) > 0 {
			require.Equal(t, `"\x60x\x60" at 10.0.0.1`, res.Troubles[0].Cause)
		}
	}
}
