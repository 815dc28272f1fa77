package report

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSummaryShowsWhatTheFrontAddsToAProduce(t *testing.T) {
	s := &Scenario{Name: "proxy"}
	for round, direct := range []float64{1, 3, 2} {
		for peer, adds := range map[string]float64{Front: 0.25, FrontAtTwoSites: -0.5, "HAProxy": 0.125 * float64(round), "direct": 0} {
			s.Samples = append(s.Samples, Sample{Round: round, Peer: peer, Values: map[string]float64{"ack_p50_ms": direct + adds}})
		}
	}
	text := summary(newest([]*Run{{Mode: "proxy", Scale: 1, Scenarios: []*Scenario{s}}}))
	require.Contains(t, text, "| The front before a switch | added to a Produce, p50, ms | 0.25 | HAProxy: 0.12 | 3 |")
	require.Contains(t, text, "| The front at two sites | added to a Produce, p50, ms | noise |")
	require.NotContains(t, text, "CPU s per GB", "what was not measured has no row")
	require.Contains(t, text, "`make bench-proxy`")
}

func TestNoCostIsShownBelowZero(t *testing.T) {
	s := &Scenario{Metrics: []string{"source_cpu_pct"}}
	for round, v := range []float64{-2.3, 12, 19} {
		s.Samples = append(s.Samples, Sample{Round: round, Peer: "idle consumer", Values: map[string]float64{"source_cpu_pct": v}})
	}
	var text strings.Builder
	s.Text(&text)
	require.Contains(t, text.String(), "noise / 12 / 19")
}
