package report

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestGate(t *testing.T) {
	for _, c := range []struct {
		metric string
		now    []float64 // the other build has 10 in each round
		want   string
	}{
		{"cpu_s_gb", []float64{12, 11, 13, 12, 12, 14}, worse},
		{"mb_s", []float64{12, 11, 13, 12, 12, 14}, "better"},
		{"mb_s", []float64{8, 9, 8, 7, 8, 8}, worse},
		{"cpu_s_gb", []float64{8, 9, 8, 7, 8, 8}, "better"},
		{"cpu_s_gb", []float64{12, 9, 13, 12, 12, 14}, "within noise"},
		{"cpu_s_gb", []float64{10.7, 10.7, 10.7, 10.7, 10.7, 10.7}, "within noise"},
		{"rss_mb", []float64{15, 15, 15, 15, 15, 15}, "within noise"},
		{"rss_mb", []float64{25, 25, 25, 25, 25, 25}, worse},
		{"mb_s", []float64{10, 10}, undecided},
		{"mb_s", nil, undecided},
	} {
		s := &Scenario{Title: "Catch-up", Metrics: []string{c.metric}}
		if c.metric != "rss_mb" { // memory always counts
			s.Ratios = s.Metrics
		}
		for i, v := range c.now {
			s.Samples = append(s.Samples,
				Sample{Round: i + 1, Peer: Subject, Values: map[string]float64{c.metric: v}},
				Sample{Round: i + 1, Peer: Subject + " v1", Values: map[string]float64{c.metric: 10}})
		}
		var out strings.Builder
		err := (&Run{Scenarios: []*Scenario{s}}).Gate(&out, "v1")
		require.Contains(t, out.String(), c.want, c)
		require.NotContains(t, out.String(), "(0.00", "an unknown ratio is not 0")
		if c.want == worse || c.want == undecided {
			require.ErrorContains(t, err, "Catch-up: "+Metrics()[c.metric].Title, c)
		} else {
			require.NoError(t, err, c)
		}
	}
}
