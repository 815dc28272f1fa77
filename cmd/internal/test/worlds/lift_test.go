package worlds

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/enforcer"
)

// says runs a command, and returns its output as one line.
func (s *twoSites) says(site, line string) string {
	s.Helper()
	return strings.Join(strings.Fields(s.run(site, line)), " ")
}

func TestALiftIsNotAFailover(t *testing.T) {
	const mayHave = "somebody may have failed over to it"
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		s.link(true)
		done := s.send(clients[primary], "t", "waits for the lift")
		s.waits(done, 20*time.Second)
		require.Regexp(s, "Cluster standby does not answer.*"+mayHave+`.*\$ lockstep lift`, s.says(primary, "status --wide"))

		said, code := s.try(standby, "lift")
		require.Equal(s, exitFailed, code)
		require.Regexp(s, "nothing was changed(?s:.*)switch --to standby --lost", said)
		s.waits(done, time.Second)

		said = s.says(primary, "lift")
		require.Regexp(s, "^Lifted: the clients on primary go on without standby.*Protection returns by itself.*"+mayHave, said)
		require.NotRegexp(s, "Switched|failback --all|did not answer", said)
		s.arrives(done, 10*time.Second)
		require.Zero(s, s.standing(primary).Clusters[0].ForcedInUseAt)
		require.NotContains(s, s.says(primary, "status --wide"), "without word")

		s.link(false)
		s.awaitProtected(standby, "t")
		require.Contains(s, s.says(standby, "lift"), "the lift ends within seconds")
		s.awaitProtected(primary, "t")
	})
}

func TestALiftLastsThroughMaintenance(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		var r enforcer.LiftReport
		require.NoError(s, json.Unmarshal([]byte(s.run(standby, "lift --for 1h --json")), &r))
		until := r.Clusters[0].Until
		require.Equal(s, []enforcer.LiftedCluster{
			{Name: primary, Lifted: true, Until: until, Other: standby, OtherResponds: true},
		}, r.Clusters)
		require.WithinDuration(s, time.Now().Add(time.Hour), until, time.Second)
		require.Contains(s, s.says(primary, "lift"),
			"Protection returns after "+until.UTC().Format(time.RFC3339), "a plain lift shortens nothing")
		for range 2 { // the standby catches up between two restarts
			time.Sleep(20 * time.Second)
			var v verdict.Result
			require.NoError(s, s.get(standby, "/v1/verdict", &v))
			require.Equal(s, until, v.ZeroLoss.LiftedUntil)
			require.False(s, v.ZeroLoss.Topics[0].Protected)
			s.lose(standby)
			require.Less(s, s.write(clients[primary], "during maintenance"), time.Second)
			s.link(false)
			s.clusters[standby].Up()
			s.start(standby)
			s.awaitCheck(primary, standby)
		}
		require.Regexp(s, "has lifted the hold until .*lockstep lift --end", s.says(primary, "status --wide"))
		require.Contains(s, s.says(primary, "lift --end"), "protected again when standby has caught up")
		s.awaitProtected(standby, "t")
		require.Contains(s, s.says(primary, "lift --end"), "The hold on primary is not lifted")
		missing, report := s.dieUnderLoad(primary)
		require.Empty(s, missing)
		require.Contains(s, report, isWhole)
	})
}

func TestALiftThatLastsEndsByItself(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		s.run(primary, "lift --for 20s")
		s.link(true)
		time.Sleep(30 * time.Second)
		require.Less(s, s.write(clients[primary], "the time is over, and the standby is still away"), time.Second)
		s.link(false)
		s.awaitProtected(standby, "t")

		s.run(primary, "lift --for 1h")
		for _, to := range []string{standby, primary} { // a switch ends it too
			s.switchTo(primary, to)
			s.awaitProtected(to, "t")
		}
	})
}

func TestTheReportAfterALiftPromisesNothing(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, _ map[string]*kgo.Client) {
		s.run(primary, "lift --for 1h")
		time.Sleep(30 * time.Second)
		missing, report := s.dieUnderLoad(primary)
		require.NotEmpty(s, missing)
		require.Contains(s, report, "Zero loss can't be confirmed for t, because the hold was lifted")
		require.NotContains(s, report, isWhole)
	})
}

// A lift doesn't declare a cluster lost, so the failover counts when the link returns.
func TestALiftBehindAFailoverIsNoDispute(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		s.link(true)
		require.Contains(s, s.says(standby, "switch --to standby --lost"), isWhole+", unless somebody has lifted the hold")
		s.run(primary, "lift")
		s.write(clients[primary], "stranded")
		s.link(false)
		s.awaitServing(20*time.Second, primary, standby)
		time.Sleep(70 * time.Second)
		require.Contains(s, s.says(standby, "status"), "primary is back with records that standby lacks")
	})
}

func TestALiftMovesNoWave(t *testing.T) {
	onBothClusters(t, estate.Protected, func(s *estate.Deployment, c *estate.Workload) {
		const both = `on cluster old: 1 topic protected now \(in\).*on cluster new: 1 topic protected now \(out\)`
		s.ExpectEventually("status", 0, both)
		s.Expect("lift --for 1h", 0, "the clients on new go on without old.*the clients on old go on without new")
		time.Sleep(20 * time.Second)
		s.Expect("status", 0, "The clients of middle, sinks are on new, and the others on old.*no topic is protected.*no topic is protected")
		s.Expect("lift --end", 0, "")
		s.ExpectEventually("status", 0, both)
		s.Switch("dc1") // the audit reads all topics on one cluster
		s.Audit(c)
	})
}

func TestALiftIsRefusedWhereItMakesNoSense(t *testing.T) {
	runProtected(t, "", func(s *twoSites, _ map[string]*kgo.Client) {
		for line, want := range map[string]int{
			"lift":                exitFailed,
			"lift --for 0s":       exitUsage,
			"lift --for 10000h":   exitUsage,
			"lift --for 1h --end": exitUsage,
		} {
			said, code := s.try(primary, line)
			require.Equal(s, want, code, "%s: %s", line, said)
		}
	})
}

func TestAClaimForTheClusterInUseStillLiftsTheHold(t *testing.T) {
	runProtected(t, holding, func(s *twoSites, clients map[string]*kgo.Client) {
		s.lose(standby)
		done := s.send(clients[primary], "t", "waits for the lift")
		s.waits(done, 20*time.Second)
		for range 2 {
			said := s.says(primary, "switch --to primary --lost")
			require.Regexp(s, "^Switched: the clients of dc1 are on primary.*nobody has moved.*lockstep lift", said)
			require.NotContains(s, said, "did not answer")
			require.NotContains(s, s.says(primary, "status --wide"), "without word")
		}
		s.arrives(done, 10*time.Second)
	})
}

func TestARepeatedClaimStillNamesWhoHasMissedTheFailover(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		s.link(true)
		for range 3 {
			s.run(standby, "switch --to standby --lost")
			require.Contains(s, s.run(standby, "status"), "1 instance without word of the failover to standby (at-primary)")
		}
	})
}
