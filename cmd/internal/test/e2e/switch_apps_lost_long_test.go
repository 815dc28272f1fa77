//go:build long

//test:part apps-lost

package e2e_test

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
)

// The source is killed five times while the frameworks work, and the clients go back to it each time. No input is skipped.
// The producers are between two transactions at first, so that their output can be exact. Then they work too. The last
// time, the mirror has the frameworks' output but not their last input.
func TestApplicationsW5ThroughLostSources(t *testing.T) {
	ctx := withTimeout(t, 19*time.Minute)
	s := newAppsSite(ctx, t, &binary)
	// Workers that have lost their coordinator leave their connectors idle for this long, 5 minutes by default.
	s.start(ctx, map[string]string{"scheduled.rebalance.max.delay.ms": "3000"})
	for i := range rounds(5) {
		resting, last := i < rounds(5)*3/5, i == rounds(5)-1
		if resting {
			s.rest(ctx)
		}
		s.b.WaitSwitchable(ctx, "--to", e2e.Standby)
		var ahead time.Time
		if last {
			ahead = s.outrunInput(ctx)
		}
		before := s.troubles()
		require.NoError(t, s.old.Kill(1))
		report := s.b.Switch(ctx, "--to", e2e.Standby, "--lost", "--json")
		s.resume()
		if last {
			// The output of the newest checkpoint may be missing too, and then that is the reason for the refusal.
			s.restoreFlink(ctx, ahead)
			logged := len(s.b.Log())
			s.await(ctx, "Flink is refused for its input", func() bool {
				return strings.Contains(s.b.Log()[logged:], "may have read records that are not here")
			})
		}
		s.restoreFlinkIfTold(ctx, report)
		s.goOn(ctx, allApps())
		seen := s.troubles()
		for _, line := range before {
			at := slices.Index(seen, line)
			seen = slices.Delete(seen, at, at+1)
		}
		t.Logf("loss %d, producers rest: %t\n%s", i+1, resting, strings.Join(seen, "\n"))
		assert.Empty(t, s.said("streams", "DIED"))
		// An application handles only the errors of Kafka. Any other exception would have ended it.
		assert.NotRegexp(t, `(?m)^java (FAILED \d+|REPLACED) java.lang.IllegalStateException`, strings.Join(s.troubles(), "\n"))
		for _, name := range appProducers() {
			assert.Empty(t, s.said(name, "ERROR"))
			errs := slices.DeleteFunc(slices.Clone(seen), func(line string) bool { return !strings.HasPrefix(line, name+" FAILED") })
			if resting {
				assert.LessOrEqual(t, len(errs), 1, name)
				assert.Empty(t, s.said(name, "REPLACED"))
			}
		}
		if last {
			break
		}

		require.NoError(t, s.old.StartBroker(ctx, 1))
		s.a.FailBack(ctx)
		s.b.WaitSwitchable(ctx, "--to", e2e.Primary)
		before = s.troubles()
		s.b.Switch(ctx, "--to", e2e.Primary)
		s.goOn(ctx, allApps())
		assert.Equal(t, before, s.troubles(), "the way back is a planned switch")
		if resting {
			s.rest(ctx)
			s.exact(ctx)
			s.resume()
		}
	}
	tallies, outputs := s.tallies(ctx)
	// A checkpoint that lies beyond the end even of the new records makes Flink begin again at the earliest offset.
	assert.Less(t, len(tallies["flink"].Repeated), len(outputs["flink"])/4)
}

// outrunInput stops mirroring the input, and waits until the frameworks have committed what they made of later records.
// Flink's last checkpoint before the result has read such records, and its output has had time to be mirrored.
func (s *appsSite) outrunInput(ctx context.Context) (ahead time.Time) {
	s.b.CLI(ctx, "pause", "--topic", appsInput)
	s.b.WaitState(ctx, appsInput, appsPartitions, "PAUSED")
	s.goOn(ctx, appFrameworks())
	ahead = time.Now()
	for range 2 {
		s.goOn(ctx, appFrameworks())
	}
	return ahead
}

func (s *appsSite) restoreFlink(ctx context.Context, before time.Time) {
	s.t.Log("Flink is restored from a checkpoint before", before)
	app := s.apps["flink"]
	app.Before = before
	s.run(ctx, app)
}

// restoreFlinkIfTold does what docs/reference/clients.md asks of an operator whose job's checkpoint is ahead of the mirror.
func (s *appsSite) restoreFlinkIfTold(ctx context.Context, report string) {
	const told = "restore its job from a checkpoint"
	lost, err := time.Parse("2006-01-02 15:04:05.000 MST", regexp.MustCompile(`[\d-]+ [\d:.]+ UTC`).FindString(report))
	require.NoError(s.t, err, report)
	warned := func() bool { return strings.Count(s.b.Log(), told) > s.warnings }
	for {
		now := time.Now()
		s.await(ctx, "Flink goes on, or Lockstep says why not", func() bool { return s.wroteAfter("flink", now) || warned() })
		if !warned() {
			return
		}
		lost = lost.Add(-2 * time.Second) // one interval, in which a checkpoint's transactions are committed
		s.restoreFlink(ctx, lost)
		s.warnings = strings.Count(s.b.Log(), told)
	}
}
