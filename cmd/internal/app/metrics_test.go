package app

import (
	"fmt"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
)

func TestCountersDontJumpAtASwitch(t *testing.T) {
	half := func(n float64, topic string) prometheus.Gatherer {
		r := prometheus.NewRegistry()
		gaps := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "gaps_total"}, []string{"topic"})
		gaps.WithLabelValues("both").Add(n)
		gaps.WithLabelValues(topic).Add(n)
		r.MustRegister(gaps)
		for _, name := range []string{"lag", "lockstep_groups_owed"} {
			r.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name}, func() float64 { return n }))
		}
		return r
	}
	values := func(idle int) (out []string) {
		b := mergedGatherer{[2]prometheus.Gatherer{half(1, "a"), half(10, "b")}, func(string) int { return idle }}
		all, err := prometheus.Gatherers{b}.Gather()
		require.NoError(t, err)
		for _, f := range all {
			for _, m := range f.GetMetric() {
				out = append(out, fmt.Sprint(f.GetName(), " ", m.GetCounter().GetValue()+m.GetGauge().GetValue()))
			}
		}
		return out
	}
	require.Equal(t, []string{"gaps_total 1", "gaps_total 10", "gaps_total 11", "lag 1", "lockstep_groups_owed 10"}, values(0))
	require.Equal(t, []string{"gaps_total 1", "gaps_total 10", "gaps_total 11", "lag 10", "lockstep_groups_owed 1"}, values(1))
}
