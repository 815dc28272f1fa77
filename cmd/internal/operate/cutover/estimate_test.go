package cutover

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestEstimateFollowsWhatWasMeasured(t *testing.T) {
	says := func(m Measures, last Report, logins bool) string {
		return estimateOf([]Gate{{Measures: m}}, 50, last, logins).String()
	}
	require.Equal(t, "The front would be shut for about 1.0 s, as estimated for 50 partitions. Producers would wait about 3 s and consumers 6 s.",
		says(Measures{}, Report{}, false))
	require.Contains(t, says(Measures{}, Report{}, true), "about 4 s and consumers 7 s")
	require.Contains(t, says(Measures{RoundTripMicros: 100_000}, Report{}, true), "4.0 s, as estimated for 50 partitions. Producers would wait about 8 s")
	require.Contains(t, says(Measures{Behind: 500_000}, Report{}, false), "shut for about 6.0 s")
	require.Contains(t, says(Measures{Behind: 3700, CatchUpMillis: 185_000}, Report{}, false), "shut for about 186.0 s, as estimated for 50 partitions and for the backlog")
	require.Contains(t, says(Measures{TransactionalIDs: 100_000}, Report{}, false), "shut for about 6.0 s")
	require.Contains(t, says(Measures{RebalanceMillis: 3000}, Report{}, false), "about 3 s and consumers 9 s")
	require.Contains(t, estimateOf(nil, 15, Report{}, false).String(), "about 0.6 s")
	require.Contains(t, estimateOf(nil, 1000, Report{}, false).String(), "about 1.9 s")
	require.Contains(t, estimateOf(nil, 10_000, Report{}, false).String(), "about 10.0 s")
	open := Measures{TransactionalIDs: 1, OpenMillis: 20_000}
	require.Contains(t, says(open, Report{}, false), "transactional ones 24 s")
	last := Report{Outcome: Switched, PauseMillis: 3000, Steps: []Step{{"transactions", 40_000}}}
	require.Contains(t, says(open, last, false), "3.0 s, as in the last switch. Producers would wait about 4 s, transactional ones 45 s, and consumers 7 s.")
}
