//go:build long

//test:part apps

package e2e_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
)

// longestStandstill is what a planned switch may cost any application.
const longestStandstill = 15 * time.Second

// rounds returns n, or 2 with -short.
func rounds(n int) int {
	if testing.Short() {
		return 2
	}
	return n
}

// Ten applications work through 20 switches. None sees an error or stands still for long, and their output is exact.
func TestApplicationsW5W18W19ThroughSwitches(t *testing.T) {
	const workerLost = "Broker coordinator was unreachable"
	ctx := withTimeout(t, 15*time.Minute)
	// The standstills are those that users get, and the race detector lengthens them.
	// It watches the same applications in the test of lost sources.
	built := &e2e.Binary{WithoutRace: true}
	t.Cleanup(built.Remove)
	s := newAppsSite(ctx, t, built)
	s.start(ctx, nil)
	s.b.WaitSwitchable(ctx, "--to", e2e.Standby)
	s.goOn(ctx, allApps())
	losses, restores := s.count(workerLost), s.count("streams RESTORED")
	for i := range rounds(20) {
		flags := []string{"--to", []string{e2e.Standby, e2e.Primary}[i%2]}
		if i < 2 {
			s.noWarning(ctx, flags, i > 0)
		}
		s.standstills()
		var report switchover.Report
		require.NoError(t, json.Unmarshal([]byte(s.b.Switch(ctx, append(flags, "--json")...)), &report))
		require.Contains(t, report.Data, "Nothing is missing")
		s.goOn(ctx, allApps())
		still := s.standstills()
		load, _ := os.ReadFile("/proc/loadavg") // only Linux has it
		t.Logf("switch %d: load %.5s, steps %v, shut for %d ms, standstills %v; the check said: %s",
			i+1, load, report.Steps, report.PauseMillis, still, report.Check.Verdict)
		for name, d := range still {
			assert.LessOrEqual(t, d, longestStandstill, "%s in switch %d", name, i+1)
		}
		require.Empty(t, s.troubles())
		require.Equal(t, losses, s.count(workerLost), "a Connect worker took itself for lost")
		require.Empty(t, report.Warnings)
		require.Equal(t, restores, s.count("streams RESTORED"))
	}

	tallies, outputs := s.tallies(ctx)
	assert.Zero(t, tallies["streams"])
	assert.Zero(t, tallies["flink"])
	assert.Zero(t, tallies["connect"])
	sunk, err := s.apps["connect"].SinkLines()
	require.NoError(t, err)
	assert.ElementsMatch(t, sunk[:len(outputs["connect"])], outputs["connect"])
	for _, p := range s.running {
		require.NoError(t, p.Kill())
	}

	t.Log("a Lockstep that restarts goes on translating")
	s.rest(ctx)
	s.b.Restart()
	s.resume()
	s.goOn(ctx, appProducers())
	s.rest(ctx)
	s.exact(ctx)
	require.Empty(t, s.troubles())
}

// noWarning checks that the documented rights satisfy every gate. A busy machine may leave a request without a response once.
//
// Until the clients have been on both clusters, the check rightly warns that their SCRAM logins are untried on the other one.
func (s *appsSite) noWarning(ctx context.Context, flags []string, loginsTried bool) {
	expected := func(g switchover.Gate) bool {
		if g.Level == switchover.OK {
			return true
		}
		return !loginsTried && warnsOnlyOfUntriedLogins(g)
	}
	assert.NoError(s.t, await.Poll{Every: time.Second, Limit: 20 * time.Second}.For(ctx, func(context.Context) error {
		var check switchover.Check
		out, _ := s.b.TrySwitch(ctx, append(flags, "--check", "--json")...)
		require.NoError(s.t, json.Unmarshal([]byte(out), &check))
		if left := slices.DeleteFunc(check.Gates, expected); len(left) > 0 {
			return fmt.Errorf("%+v", left)
		}
		return nil
	}))
}

func warnsOnlyOfUntriedLogins(g switchover.Gate) bool {
	for cause := range strings.SplitSeq(g.Text, "; ") {
		if !strings.HasPrefix(cause, "it is not known whether the destination accepts the login") {
			return false
		}
	}
	return g.Level == switchover.Warning
}

// Two loops of KIP-848 commit in transactions. Another team's group reads a topic that Lockstep's user may not see.
func TestTheConsumerProtocolMovesWithLoginsAndTheLeastRights(t *testing.T) {
	ctx := withTimeout(t, 5*time.Minute)
	s := newAppsSite(ctx, t, &binary)
	_, err := adminOf(t, s.old).CreateTopic(ctx, 1, 1, nil, "hidden")
	require.NoError(t, err)
	groupClient(t, s.old.Bootstrap(), kgo.ConsumerGroup("stranger"), kgo.ConsumeTopics("hidden"), kgo.ServerSideBalancer())
	var committed, noticed atomic.Int64
	var looping sync.WaitGroup
	defer looping.Wait()
	for _, id := range []string{"app.a", "app.b"} {
		loop, err := kgo.NewGroupTransactSession(s.options(kgo.TransactionalID(id),
			kgo.ConsumerGroup("app.loop"), kgo.ConsumeTopics(appsInput), kgo.ServerSideBalancer(),
			kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { noticed.Add(1) }))...)
		require.NoError(t, err)
		defer loop.Close()
		looping.Go(func() {
			for in := loop.PollFetches(ctx); !in.IsClientClosed() && ctx.Err() == nil; in = loop.PollFetches(ctx) {
				failed := errors.Join(in.Err(), loop.Begin(), loop.ProduceSync(ctx, &kgo.Record{Topic: "app.franz-go"}).FirstErr())
				if done, err := loop.End(ctx, failed == nil); done {
					committed.Add(int64(in.NumRecords()))
				} else {
					t.Log(id, "has aborted:", failed, err)
					noticed.Add(1)
				}
			}
		})
	}
	feeder := s.reader()
	defer feeder.Close()
	feed := func() { // it takes longer than a heartbeat
		for range 30 {
			assert.NoError(t, feeder.ProduceSync(ctx, s.nextInput()).FirstErr())
			backoff.Sleep(ctx, 250*time.Millisecond)
		}
	}
	until(ctx, t, "the group is stable", func() bool {
		all, _ := kadm.NewClient(feeder).DescribeConsumerGroups(ctx, "app.loop") // after an error it asks again
		return all["app.loop"].State == "Stable" && len(all["app.loop"].Members) == 2
	})
	feed()
	before := noticed.Load()
	for _, to := range []string{e2e.Standby, e2e.Primary} {
		s.b.WaitSwitchable(ctx, "--to", to)
		var feeding sync.WaitGroup
		feeding.Go(feed)
		out := s.b.Switch(ctx, "--to", to)
		feeding.Wait()
		require.NotContains(t, out, "app.loop")
		if to == e2e.Standby {
			require.Regexp(t, `group "stranger" .*may not describe`, out)
		}
		feed()
		until(ctx, t, "all input is committed", func() bool { return committed.Load() >= s.number.Load() })
		require.Equal(t, [2]int64{s.number.Load(), before}, [2]int64{committed.Load(), noticed.Load()})
	}
}
