package worlds

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/status/monitor"
)

// loseARecordWithThePrimary fails over to a standby that lacks the last record.
func (s *twoSites) loseARecordWithThePrimary() {
	clients := s.begin()
	s.link(true)
	s.write(clients[primary], "stranded")
	s.lose(primary)
	time.Sleep(20 * time.Second)
	s.run(standby, "switch --to standby --lost")
}

func (s *twoSites) bringPrimaryBack() {
	s.clusters[primary].Up()
	s.link(false)
	s.start(primary)
	s.tells("status", 0, "diverged records(?s:.*)lockstep failback --all")
}

func TestAFailbackSaysThatThePrimaryIsStillDown(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.loseARecordWithThePrimary()
		for _, line := range []string{"failback --all", "failback --all --dry-run"} {
			said, code := s.try(standby, line)
			require.Equal(s, 1, code)
			require.Regexp(s, `^lockstep: cluster primary is down or cut off: it has not answered for \d+s.*\nbring it back`, said)
		}
	})
}

func TestNothingAsksForAFailbackThatIsDone(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.loseARecordWithThePrimary()
		s.bringPrimaryBack()
		require.Regexp(s, "^Mirroring again: .* from cluster standby, which goes on taking the clients' writes",
			s.run(standby, "failback --all"))
		for range 50 {
			for _, site := range []string{standby, primary} {
				require.NotRegexp(s, "failback|diverged records|serious", s.run(site, "status"), site)
			}
			time.Sleep(150 * time.Millisecond)
		}
	})
}

func TestTheEventsOfAStandbysDay(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.loseARecordWithThePrimary()
		time.Sleep(20 * time.Second)
		require.NoError(s, s.instances[standby].Stop(time.Minute))
		s.start(standby)
		time.Sleep(time.Minute)
		back := time.Now()
		s.bringPrimaryBack()
		time.Sleep(time.Minute)
		s.run(standby, "failback --all")
		s.awaitCheck(standby, primary)
		s.switchTo(standby, primary)
		time.Sleep(10 * time.Second)
		for _, site := range []string{standby, primary} {
			var o monitor.Overview
			require.NoError(s, s.get(site, monitor.PathOverview, &o))
			var told []string
			for _, e := range slices.Backward(o.Events) {
				if e.Partitions == 0 && e.Kind != "instance" {
					told = append(told, e.Text)
				}
				if strings.HasSuffix(e.Text, "answers again") {
					// The next try to reach it comes after a random pause. A wrong date would be a minute off.
					require.WithinRange(s, e.At, back, back.Add(45*time.Second), site)
				}
				if e.Text == "Instance at-standby joined" {
					require.Less(s, e.At, back, "it has run since before the primary came back")
				}
				require.NotEqual(s, "failover", e.Kind, "a switch has one event that says whether it was planned")
			}
			require.Equal(s, []string{
				"Cluster primary became unreachable",
				"Clients were failed over to cluster standby, and cluster primary was declared lost",
				"Cluster primary answers again",
				"Clients were switched to cluster primary",
			}, told, site)
			require.True(s, slices.ContainsFunc(o.Events, func(e monitor.Event) bool {
				return strings.HasPrefix(e.Text, "Mirroring began again after a failback")
			}), site)
		}
	})
}

func TestAHealthyStatusHasThreeLines(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		s.tells("status", 0, "^Ready to fail over: [^\n]*\nThere is nothing to do.\nThe clients are on primary.\n$")
		require.Regexp(s, "Checks for a switch of dc1.*\n✓ state(?s:.*)INSTANCE", s.run(standby, "status --wide"))

		s.run(standby, "pause --all")
		said := s.run(standby, "status")
		require.Contains(s, said, "✗ 1 partition PAUSED")
		require.NotContains(s, said, "✓")
	})
}

func TestVerifySaysToWaitForANewTopic(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		for _, i := range s.instances {
			i.SetFrozen(true) // so that the mirror can't find the topic yet
		}
		require.NoError(s, s.clusters[primary].CreateTopic("young", 1, nil))
		said, code := s.try(standby, "verify --topic young")
		require.Equal(s, 2, code, said)
		require.Regexp(s, "^Not everything could be compared.*\n✗ topic young: it is not mirrored yet: .* wait and run this again", said)
		said, code = s.try(standby, "verify --topic young --caught-up")
		require.Equal(s, 1, code, said)
		require.Contains(s, said, "wait and run this again")

		for _, i := range s.instances {
			i.SetFrozen(false)
		}
		s.tells("verify --topic young", 0, "^Both sides are equal")
	})
}
