package report

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestASelectionReplacesItsScenariosUntilTheNextWholeRun(t *testing.T) {
	dir := t.TempDir()
	started := time.Unix(0, 0)
	publish := func(only string, names ...string) {
		started = started.Add(time.Hour)
		run := &Run{Mode: "distance", Only: only, Started: started}
		for _, name := range names {
			run.Scenarios = append(run.Scenarios, &Scenario{Name: name, Samples: []Sample{{Peer: Subject}}})
		}
		_, err := run.Publish(dir)
		require.NoError(t, err)
	}
	shownFrom := func() map[string]string {
		runs, err := Published(dir, "core", "distance")
		require.NoError(t, err)
		commands := map[string]string{}
		for _, s := range newest(runs) {
			commands[s.Name] = s.run.Command()
		}
		return commands
	}

	publish("", "wan-stock", "wan-tls")
	publish("tls$", "wan-tls")
	require.Equal(t, map[string]string{
		"wan-stock": "make bench-distance",
		"wan-tls":   "BENCH_ONLY='tls$' make bench-distance",
	}, shownFrom())

	publish("", "wan-stock")
	require.Equal(t, map[string]string{"wan-stock": "make bench-distance"}, shownFrom())
}
