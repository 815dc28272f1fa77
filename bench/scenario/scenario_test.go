package scenario

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/measure"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

// Nobody is always first, and nobody always runs behind the same neighbour.
func TestOrderTurns(t *testing.T) {
	s := &Scenario{Runs: []Run{{Peer: "a", Warms: true}, {Peer: "b", Warms: true}, {Peer: "c"}}}
	names := func(round int) (out string) {
		for _, r := range s.Order(round) {
			out += r.Peer
		}
		return out
	}
	require.Equal(t, []string{"abc", "bac", "cab", "acb"}, []string{names(0), names(1), names(2), names(3)})
	require.Equal(t, -1, s.FirstRound())
	require.Equal(t, "ab", names(-1), "the warm-up")
	require.Len(t, s.Runs, 3)
	require.Empty(t, (&Scenario{}).Order(5))
	require.Zero(t, (&Scenario{Runs: []Run{{Peer: "a"}}}).FirstRound())
}

func TestOtherBuildsTakeEachOfLockstepsTurns(t *testing.T) {
	l := &lab.Lab{Build: new(string)}
	var builds []string
	turn := func(context.Context, int) ([]report.Sample, error) {
		builds = append(builds, *l.Build)
		return nil, nil
	}
	s := &Scenario{Runs: []Run{{Peer: report.Subject, Do: turn}, {Peer: report.Front, Do: turn}, {Peer: "HAProxy", Do: turn}}}
	s.Name = "proxy"
	s.addBuilds(l, []Other{{Name: "0.6", Addr: "old/lockstep"}})

	var peers []string
	for _, r := range s.Runs {
		peers = append(peers, r.Peer)
		_, err := r.Do(t.Context(), 0)
		require.NoError(t, err)
	}
	require.Equal(t, []string{"Lockstep", "front before a switch", "HAProxy", "Lockstep 0.6", "front before a switch 0.6"}, peers)
	require.Equal(t, []string{"", "", "", "old/lockstep", "old/lockstep"}, builds)
	require.Empty(t, *l.Build)
}

// What make bench publishes has enough rounds, with every peer in each.
func TestCoreHasFiveRounds(t *testing.T) {
	for _, s := range All(&lab.Lab{Scale: 1}, Options{Mode: Core}) {
		require.GreaterOrEqual(t, s.Rounds, report.PublishedRounds, s.Name)
		require.Greater(t, len(s.Runs), 1, s.Name)
	}
}

// Every scenario of every mode says what it shows, with columns that exist.
func TestScenariosAreComplete(t *testing.T) {
	all := report.Metrics()
	for _, mode := range []Mode{Quick, Core, Full, Proxy, Growth, Distance, ZeroLoss, Logins, Gate} {
		seen := map[string]bool{}
		list := All(&lab.Lab{Scale: 1}, Options{Mode: mode})
		require.NotEmpty(t, list)
		for _, s := range list {
			require.False(t, seen[s.Name], "%s: two scenarios called %s", mode, s.Name)
			seen[s.Name] = true
			require.NotEmpty(t, s.Title)
			require.NotEmpty(t, s.About)
			require.NotEmpty(t, s.Runs)
			require.Positive(t, s.Rounds, s.Name)
			for _, m := range append(append([]string{}, s.Metrics...), s.Ratios...) {
				require.Contains(t, all, m, s.Name)
			}
			if s.Chart != "" {
				require.Contains(t, s.Metrics, s.Chart, s.Name)
			}
		}
	}
	require.Equal(t, 7, All(&lab.Lab{Scale: 1}, Options{Mode: Core, Rounds: 7})[0].Rounds)
}

// What was there at the first look doesn't count, neither does CPU time until
// then.
func TestFiguresCountFromTheFirstRecords(t *testing.T) {
	began := time.Unix(1000, 0)
	c := &copying{began: began, data: lab.Data{Shape: lab.Shape{Record: 1000}}}
	u := func(cpu time.Duration) measure.Usage { return measure.Usage{CPU: cpu, Peak: 50e6} }
	first := reading{
		at:      began.Add(20 * time.Second),
		records: 1_000_000,
		proc:    u(10 * time.Second),
		source:  u(time.Second),
		broker:  u(time.Second),
	}
	last := reading{
		at:      began.Add(30 * time.Second),
		records: 3_000_000,
		proc:    u(14 * time.Second),
		source:  u(2 * time.Second),
		broker:  u(5 * time.Second),
	}
	require.Equal(t, map[string]float64{
		"mb_s": 200, "cpu_s_gb": 2, "source_cpu_s_gb": 0.5, "dest_cpu_s_gb": 2, "rss_mb": 50, "startup_s": 20, "startup_cpu_s": 10,
		report.MeasuredSeconds: 10, report.MeasuredCPU: 4,
	}, c.figures(first, last))
	all := c.figures(reading{}, last)
	require.InDelta(t, 100, all["mb_s"], 0, "all came at once: from the start")
	c.whole = true
	require.InDelta(t, 30, c.figures(first, last)["seconds"], 0)
}

func TestAddedLatency(t *testing.T) {
	round := []report.Sample{
		{Peer: report.Subject, Values: map[string]float64{"through_p50_ms": 3, "through_p99_ms": 9}},
		{Peer: "direct", Values: map[string]float64{"through_p50_ms": 2, "through_p99_ms": 10}},
		{Peer: "failed", Values: map[string]float64{}},
	}
	added(round)
	require.InDelta(t, 1, round[0].Values["added_p50_ms"], 1e-9)
	require.InDelta(t, -1, round[0].Values["added_p99_ms"], 1e-9)
	require.Len(t, round[1].Values, 2)
	require.Empty(t, round[2].Values)
}

func TestABurstCountsFromItsBeginning(t *testing.T) {
	c := &copying{bursts: true, data: lab.Data{Records: 100}}
	for _, look := range []struct {
		had, have, counted int64
		edge               bool
	}{{0, 0, 0, false}, {0, 10, 0, true}, {40, 40, 40, false}, {40, 55, 40, true}, {80, 100, 100, true}} {
		counted, edge := c.count(look.had, look.have)
		require.Equal(t, look.counted, counted, look)
		require.Equal(t, look.edge, edge, look)
	}
}
