package main

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/bench/report"
	"github.com/lockstep-kafka/lockstep/bench/scenario"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// dying runs a scenario whose first peer finds something, and in whose second
// turn a broker dies.
func dying(
	t *testing.T,
	u *suite,
	kill func(),
	runs func(first scenario.Run, die func(context.Context)) []scenario.Run,
) (*scenario.Scenario, error) {
	t.Helper()
	u.s.budget = time.Hour
	u.began = time.Now()
	u.result = &report.Run{}
	first := scenario.Run{Peer: "first", Do: func(context.Context, int) ([]report.Sample, error) { return found(), nil }}
	s := &scenario.Scenario{Rounds: 1, Runs: runs(first, func(ctx context.Context) {
		kill()
		<-ctx.Done() // as who waits for records that don't come
	})}
	s.Title = "Title"
	return s, u.watched(t.Context(), func(ctx context.Context) error { return u.scenario(ctx, s) })
}

func found() []report.Sample { return []report.Sample{{Values: map[string]float64{"mb_s": 1}}} }

// A broker that dies when nobody asks it for anything ends the run too.
func TestBrokerDiesBetweenTurns(t *testing.T) {
	for last, left := range map[bool][]string{false: {"first: a broker died"}, true: nil} {
		ended := make(chan struct{})
		u := &suite{ended: []<-chan struct{}{ended}, broken: func() error {
			select {
			case <-ended:
				return errors.New("last log lines")
			default:
				return nil
			}
		}}
		s, err := dying(t, u, func() { close(ended) }, func(first scenario.Run, die func(context.Context)) []scenario.Run {
			runs := []scenario.Run{first, {Peer: "done", Do: func(ctx context.Context, _ int) ([]report.Sample, error) {
				die(ctx)
				return found(), nil
			}}, first}
			if last {
				runs = runs[:2]
			}
			return runs
		})
		require.ErrorContains(t, err, "last log lines")
		require.Len(t, s.Samples, 2)
		require.Equal(t, left, s.LeftOut)
	}
}

// Two benches would measure one another.
func TestOneBenchAtATime(t *testing.T) {
	release, err := alone(t.Context())
	if err != nil {
		require.ErrorContains(t, err, "another bench runs on this machine")
		return // one does
	}
	_, err = alone(t.Context())
	require.ErrorContains(t, err, "another bench runs on this machine")
	release()
}

// Room for the brokers' logs is looked for before anything is started.
func TestRoom(t *testing.T) {
	dir, where, remove, err := room(settings{mode: scenario.Quick, scale: 1e-9})
	require.NoError(t, err)
	require.DirExists(t, dir)
	require.NotEmpty(t, where)
	remove()
	require.NoDirExists(t, dir)
	root := t.TempDir()
	t.Setenv(testkafka.LogRootEnv, root)
	dir, where, remove, err = room(settings{mode: scenario.Quick, scale: 1e-9})
	require.NoError(t, err)
	require.Equal(t, root, filepath.Dir(dir))
	require.Contains(t, where, root)
	remove()
	_, _, _, err = room(settings{mode: scenario.Quick, scale: 1e9})
	require.ErrorContains(t, err, "let LOCKSTEP_LOG_ROOT name another folder")
	left, err := filepath.Glob(filepath.Join(root, "*"))
	require.NoError(t, err)
	require.Empty(t, left)
}

// What a run that was ended has found doesn't replace an earlier run's results.
func TestResultsOfABrokenRun(t *testing.T) {
	dir := t.TempDir()
	whole := settings{mode: scenario.Core, results: dir, only: regexp.MustCompile(""), peers: regexp.MustCompile("")}
	u := &suite{s: whole, result: &report.Run{Mode: "core"}}
	stored, err := u.store()
	require.NoError(t, err)
	require.Equal(t, filepath.Join(dir, "core.json"), stored)
	require.NoError(t, os.Remove(stored))
	u.s.broken = true
	require.NoError(t, u.finish(""))
	b, err := os.ReadFile(filepath.Join(dir, "core-part.json"))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(b, &report.Run{}))
	require.NoFileExists(t, filepath.Join(dir, "core.json"))
}

func TestTheWarmUpDoesNotCount(t *testing.T) {
	count := map[string]int{}
	do := func(name string, warms bool) scenario.Run {
		return scenario.Run{Peer: name, Warms: warms, Do: func(context.Context, int) ([]report.Sample, error) {
			count[name]++
			return found(), nil
		}}
	}
	s := &scenario.Scenario{Rounds: 3, Runs: []scenario.Run{do("cold", false), do("warm", true)}}
	require.NoError(t, (&suite{}).scenario(t.Context(), s))
	require.Equal(t, map[string]int{"cold": 3, "warm": 4}, count)
	require.Len(t, s.Samples, 6)
}
