package report

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestThePriceNeedsEveryFigure(t *testing.T) {
	run := &Run{Mode: "zero-loss", Scale: 1}
	for _, ms := range ZeroLossDistances() {
		s := &Scenario{Name: ZeroLossScenario(ms)}
		for round := range PublishedRounds {
			for i, peer := range []string{Unprotected, Subject, Stretched} {
				wait := float64(10*i + ms + round)
				s.Samples = append(s.Samples,
					Sample{
						Peer:   peer,
						Case:   ProducersCase(1),
						Values: map[string]float64{"ack_p50_ms": wait, "ack_p99_ms": 2 * wait, "produce_mb_s": 50},
					},
					Sample{
						Peer:   peer,
						Case:   ProducersCase(ManyProducers),
						Values: map[string]float64{"ack_p50_ms": 3 * wait, "ack_p99_ms": 4 * wait},
					})
			}
		}
		_, ok := ZeroLossPrice([]*Run{run})
		require.False(t, ok, "a distance is missing")
		run.Scenarios = append(run.Scenarios, s)
	}
	table, ok := ZeroLossPrice([]*Run{run})
	require.True(t, ok)
	require.Contains(t, table, "| 20 ms | **a protected topic** | 32 / 64 | 50 | 96 / 128 |\n")
	require.Contains(t, table, "`make bench-zero-loss`")

	run.Scenarios[0].Samples = run.Scenarios[0].Samples[1:]
	_, ok = ZeroLossPrice([]*Run{run})
	require.False(t, ok, "a round is missing")
}
