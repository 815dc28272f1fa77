package main

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/bench/report"
	"github.com/lockstep-kafka/lockstep/internal/cost"
)

// The README's ratios and the cost are what the results say.
func TestFiguresAreCurrent(t *testing.T) {
	files, err := generate("../..")
	require.NoError(t, err)
	require.GreaterOrEqual(t, len(files), 3)
	for name, want := range files {
		have, err := os.ReadFile(name)
		require.NoError(t, err)
		require.Equal(t, want, string(have), "%s differs from bench/results: run make bench-docs", name)
	}
}

func TestTheReadmeHasTheWorseOfTwoMachines(t *testing.T) {
	here, err := load("../results")
	require.NoError(t, err)
	plain, err := report.Readme(here.runs)
	require.NoError(t, err)
	withSpeed := func(factor float64) string {
		others, err := report.Published("../results", "distance")
		require.NoError(t, err)
		for _, other := range others {
			for _, s := range other.Scenarios {
				for _, x := range s.Samples {
					if x.Peer == report.Subject && x.Values != nil {
						x.Values["mb_s"] *= factor
					}
				}
			}
		}
		table, err := report.Readme(here.runs, others...)
		require.NoError(t, err)
		return table
	}
	require.Equal(t, plain, withSpeed(2))
	require.Contains(t, withSpeed(1e-6), "from a stock source 100 ms away | **0.00")
}

func TestNewestRunCounts(t *testing.T) {
	dir := t.TempDir()
	for i, name := range []string{"full.json", "core.json", "quick.json"} {
		s := &report.Scenario{Name: "latency"}
		for _, cpu := range []float64{10, 90, 20} {
			s.Samples = append(s.Samples,
				report.Sample{
					Peer:   report.Subject,
					Case:   "1000 records/s",
					Values: map[string]float64{"cpu_pct": cpu + float64(i), "p99_ms": 3},
				},
				report.Sample{Peer: "rival", Case: "1000 records/s", Values: map[string]float64{"cpu_pct": 500, "p99_ms": 50}})
		}
		run := report.Run{Started: time.Unix(int64(i), 0), Scenarios: []*report.Scenario{s}}
		require.NoError(t, run.Save(filepath.Join(dir, name)))
	}
	r, err := load(dir)
	require.NoError(t, err)
	require.Equal(t, cost.SteadyLoad{MBs: 1.024, Cores: 0.21, P99Ms: 3}, r.figures().Steady)
}

func TestMissingResultsAreNoZeros(t *testing.T) {
	files, err := generate(t.TempDir())
	require.ErrorContains(t, err, "scenario consume lacks cpu_s_gb")
	require.Empty(t, files)
}
