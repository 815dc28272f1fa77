package main

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/bench/report"
	"github.com/lockstep-kafka/lockstep/bench/scenario"
)

func TestRunThatLacksScenariosReplacesNothing(t *testing.T) {
	for name, row := range map[string]struct {
		scenario, why string
		whole         bool
	}{
		"never begun":     {"idle", errBudget.Error(), false},
		"interrupted":     {"idle", "Lockstep: " + errBudget.Error(), false},
		"a missing rival": {"consume", "HAProxy: not installed", true},
	} {
		t.Run(name, func(t *testing.T) {
			results, docs := t.TempDir(), t.TempDir()
			run := &report.Run{Mode: "core", Scenarios: []*report.Scenario{{Name: row.scenario, LeftOut: []string{row.why}}}}
			u := &suite{s: settings{mode: scenario.Core, results: results, docs: docs}, result: run}
			require.NoError(t, u.finish(""))
			if row.whole {
				require.FileExists(t, filepath.Join(results, "core.json"))
				require.FileExists(t, filepath.Join(docs, "benchmarks.md"))
				return
			}
			require.FileExists(t, filepath.Join(results, "core-part.json"))
			require.NoFileExists(t, filepath.Join(results, "core.json"))
			require.NoFileExists(t, filepath.Join(docs, "benchmarks.md"))
		})
	}
}

func TestTooSlowNamesALongerBudget(t *testing.T) {
	require.Contains(t, tooSlow(&report.Run{Mode: "core"}, 20*time.Minute, []string{"Transactions"}),
		"For a whole run: BENCH_BUDGET=50m make bench")
	s, _, err := parse(nil, func(key string) string { return map[string]string{"BENCH_BUDGET": "50m"}[key] })
	require.NoError(t, err)
	require.Equal(t, 50*time.Minute, s.budget)
	require.Equal(t, "50m", s.givenBudget)
}
