package attempt

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

func TestEstimateFollowsWhatWasMeasured(t *testing.T) {
	says := func(m switchover.Measurements, last switchover.Report, logins bool) string {
		return estimateOf([]switchover.Gate{{Measurements: m}}, 50, 0, 0, last, logins).String()
	}
	require.Equal(t, "The front would be shut for about 0.8 s, as estimated for 50 partitions. Producers would wait about 2 s and consumers 5 s.",
		says(switchover.Measurements{}, switchover.Report{}, false))
	require.Contains(t, says(switchover.Measurements{}, switchover.Report{}, true), "about 3 s and consumers 6 s")
	require.Contains(t, says(switchover.Measurements{RoundTripMicros: 100_000}, switchover.Report{}, true),
		"2.8 s, as estimated for 50 partitions. Producers would wait about 7 s")
	require.Contains(t, says(switchover.Measurements{Behind: 500_000}, switchover.Report{}, false), "shut for about 5.8 s")
	require.Contains(t, says(switchover.Measurements{Behind: 3700, CatchUpMillis: 185_000}, switchover.Report{}, false),
		"shut for about 185.8 s, as estimated for 50 partitions and for the backlog")
	require.Contains(t, says(switchover.Measurements{TransactionalIDs: 100_000}, switchover.Report{}, false), "shut for about 5.8 s")
	require.Contains(t, says(switchover.Measurements{RebalanceMillis: 3000}, switchover.Report{}, false), "about 2 s and consumers 8 s")
	require.Contains(t, estimateOf(nil, 15, 0, 0, switchover.Report{}, false).String(), "about 0.5 s")
	require.Contains(t, estimateOf(nil, 1000, 0, 0, switchover.Report{}, false).String(), "about 0.9 s")
	require.Contains(t, estimateOf(nil, 10_000, 0, 0, switchover.Report{}, false).String(), "about 1.6 s")
	require.Contains(t, estimateOf(nil, 100_000, 99_000, 0, switchover.Report{}, false).String(), "about 1.4 s")
	require.Contains(t, estimateOf(nil, 10_000, 0, 10_000, switchover.Report{}, false).String(),
		"about 10.6 s", "an earlier release runs too")
	open := switchover.Measurements{TransactionalIDs: 1, OpenMillis: 20_000}
	require.Contains(t, says(open, switchover.Report{}, false), "transactional ones 23 s")
	last := switchover.Report{
		Outcome:     switchover.Switched,
		PauseMillis: 3000,
		Steps:       []switchover.Step{{Name: "transactions", Millis: 40_000}, {Name: "stop", Millis: 3000}},
	}
	require.Contains(t, says(open, last, false),
		"3.0 s, as in the last switch. Producers would wait about 4 s, transactional ones 45 s, and consumers 7 s.")
}

func TestEstimateTakesFromTheLastSwitchOnlyWhatComesAgain(t *testing.T) {
	says := func(partitions int, pause int64, steps ...switchover.Step) string {
		return estimateOf(nil, partitions, 0, 0, switchover.Report{
			Outcome:     switchover.Switched,
			PauseMillis: pause,
			Steps:       steps,
		}, false).String()
	}
	planned := switchover.Step{Name: "transactions"}
	require.Contains(t, says(50, 9000, planned, switchover.Step{Name: "catch up", Millis: 7000},
		switchover.Step{Name: "stop", Millis: 2000}), "2.0 s, as in the last switch")
	require.Contains(t, says(50, 9000, planned, switchover.Step{Name: "stop", Millis: 200}),
		"0.8 s, as estimated", "it has waited for another wave's topic")
	require.Contains(t, says(50, 9000, switchover.Step{Name: "stop", Millis: 9000}), "0.8 s, as estimated", "its source was lost")
	require.Contains(t, says(50_000, 3000, planned, switchover.Step{Name: "catch up", Millis: 2500}), "3.0 s, as in the last switch",
		"the machines are fast")
}
