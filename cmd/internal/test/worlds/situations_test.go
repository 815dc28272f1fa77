package worlds

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/status/monitor"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// headsFor watches the verdict until it has a situation and a state, and fails if it passes through any but those on the way.
// It returns all that status has printed meanwhile, and what it prints in the end.
func (s *twoSites) headsFor(site string, goal verdict.Situation, state verdict.State, onTheWay ...verdict.Situation) (all, last string) {
	s.Helper()
	for began := time.Now(); ; time.Sleep(20*time.Millisecond + time.Since(began)/20) {
		var v verdict.Result
		require.Less(s, time.Since(began), time.Minute, last)
		if s.get(site, "/v1/verdict", &v) != nil {
			continue // it doesn't listen yet
		}
		require.Contains(s, append(onTheWay, goal), v.Situation, v.Text)
		require.NotEmpty(s, v.Next.Text, v.Text)
		last, _ = s.try(site, "status")
		all += last
		if v.Situation == goal && v.State == state {
			return all, last
		}
	}
}

func TestTheHeadlinesOfAMigration(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.mirrorKeys = ", same_offsets: {enabled: true}"
		s.start(standby)
		s.start(primary)
		all, said := s.headsFor(standby, verdict.IsReady, verdict.Ready, verdict.IsStarting, verdict.IsCopying)
		require.Regexp(s, "^Starting: (?s:.*)\nCopying: ", all)
		require.NotRegexp(s, "--lost|fail over|topics.include|forget", all)
		require.Regexp(s, `^The copy is ready: .*\n.*\n  \$ lockstep switch --to standby --check`, said)

		s.write(s.client(primary), "before")
		s.switchTo(standby, standby)
		all, said = s.headsFor(standby, verdict.IsMoved, verdict.Ready)
		require.NotContains(s, all, "serious")
		require.Regexp(s, `^Moved to standby: .*\n.*\n  \$ lockstep diverged list`, said)

		stray := s.Client(s.Net.Host(primary, "forgotten"), s.clusters[primary].Addr(0), kgo.DefaultProduceTopic("t"))
		s.write(stray, "past the front")
		s.write(s.client(primary), "after")
		_, said = s.headsFor(primary, verdict.IsMoved, verdict.NotNow)
		require.Regexp(s, "^Moved to standby, with a serious problem: 1 partition written to past the proxy(?s:.*)\n✗ 1 partition written",
			said)
		var tables monitor.Tables
		require.NoError(s, s.get(primary, "/v1/tables", &tables))
		require.Equal(s, monitor.RowTrouble{Title: "written to past the proxy", Blocks: true}, tables.Partitions[0].Trouble)
	})
}

func TestTheHeadlinesOfADisaster(t *testing.T) {
	const failOver = `^Cluster primary .*\n.*fail over now:\n  \$ lockstep switch --to standby --lost`
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		s.lose(primary)
		_, said := s.headsFor(standby, verdict.IsGone, verdict.SourceGone, verdict.IsReady)
		require.Regexp(s, failOver, said)
		require.NotContains(s, said, "Ready to switch")

		require.NoError(s, s.instances[standby].Kill())
		s.start(standby)
		all, said := s.headsFor(standby, verdict.IsGone, verdict.SourceGone, verdict.IsStarting)
		require.Regexp(s, failOver, said, "an instance that starts in a disaster gives the same advice")
		require.NotContains(s, all, "--to primary")

		s.run(standby, "switch --to standby --lost")
		_, said = s.headsFor(standby, verdict.IsFailedOver, verdict.NotNow)
		require.Regexp(s, "^Failed over to standby: nothing is copied until primary is back\nBring primary back", said)

		s.clusters[primary].Up()
		s.link(false)
		s.start(primary)
		s.awaitServing(20*time.Second, primary, standby)
		time.Sleep(5 * time.Second)
		require.Regexp(s, `^Failed over to standby: primary is back.*\n.*\n  \$ lockstep failback --all`, s.run(standby, "status"))
		s.run(standby, "failback --all")
		_, said = s.headsFor(standby, verdict.IsMoved, verdict.Ready, verdict.IsFailedOver)
		require.Regexp(s, `^Moved to standby: .*\n.*\n  \$ lockstep switch --to primary`, said)
	})
}

func TestASiteThatComesBackAloneIsToldHowToOpen(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		s.lose(primary)
		s.lose(standby)
		time.Sleep(70 * time.Second)
		s.clusters[primary].Up()
		s.start(primary)
		s.headsFor(primary, verdict.IsNotReady, verdict.NotNow, verdict.IsStarting)
		_, lines := s.suggests(primary, "status")
		require.True(s, slices.ContainsFunc(lines, func(l string) bool {
			return strings.HasPrefix(l, "switch --to primary --lost")
		}), lines)
	})
}

func TestALongFirstCopyIsCopyingThroughout(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.mirrorKeys = ", max_bytes_per_second: 64KiB, fetch_partition_max_bytes: 64KiB"
		cl := s.Client(s.Net.Host(primary, "writer"), s.clusters[primary].Addr(0),
			kgo.DefaultProduceTopic("t"), kgo.ProducerBatchCompression(kgo.NoCompression()))
		for range 100 {
			s.write(cl, strings.Repeat("x", 30_000))
		}
		s.start(standby)
		s.start(primary)
		time.Sleep(verdict.StallAfter + time.Second)
		all, _ := s.headsFor(primary, verdict.IsReady, verdict.Ready, verdict.IsCopying)
		require.Regexp(s, `^Copying: 1 partition behind; at least \d+ records to go`, all)
	})
}
