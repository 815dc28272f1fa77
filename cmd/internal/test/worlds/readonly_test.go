package worlds

import (
	"fmt"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// These follow docs/how-to/read-only.md, with the primary as the cluster that is only read.

// beginReadOnly starts the one instance, and returns a producer.
func (s *twoSites) beginReadOnly() *kgo.Client {
	s.startAs(world.ReadOnly, standby)
	require.NoError(s, s.instances[standby].AwaitReady(20*time.Second))
	cl := s.client(standby)
	s.write(cl, "first")
	time.Sleep(time.Second) // for what has just been written
	s.inNames("status", "^Ready to fail over")
	return cl
}

// inNames repeats a command until its output matches. The output may speak of no roles, and of nothing that only older files have.
func (s *twoSites) inNames(line, pattern string) {
	s.Helper()
	var said string
	s.await(time.Minute, func() error {
		said, _ = s.try(standby, line)
		if !regexp.MustCompile(pattern).MatchString(said) {
			return fmt.Errorf("%s doesn't say %q: %s", line, pattern, said)
		}
		return nil
	})
	require.NotRegexp(s, `[Tt]he (source|destination)|--(source|destination)-lost|switch --mirror dc1`, said, line)
}

func TestAReadOnlyClusterThereAndBack(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		cl := s.beginReadOnly()
		s.inNames("check --wide", `^Ready to serve(?s:.*)standby`)
		s.inNames("status --wide", `^Ready to fail over(?s:.*)lockstep switch --to standby`)
		s.inNames("list --cluster standby", "MIRRORING")
		s.inNames("list --cluster primary", "cluster primary is read_only")
		s.inNames("ledger export --cluster primary", "cluster primary is read_only")
		s.inNames("ledger export --output ledger.json", "^Exported the ledger")
		s.inNames("peer --mirror dc1 --address primary.example:9192", "remove its key read_only")
		s.inNames("switch --to elsewhere", "write --to primary or --to standby")
		require.NotContains(s, s.run(standby, "diverged list"), "--cluster")

		// Through the front, verify would compare the first cluster with itself.
		s.run(standby, "pause --topic t")
		s.write(cl, "while paused")
		s.inNames("verify", ": 1 record ")
		s.run(standby, "resume --topic t")
		s.inNames("verify", "^Both sides are equal: 2 records")

		s.inNames("drill", "passed")
		s.awaitCheck(standby, standby)
		s.inNames("switch --to standby", "^Switched: the clients of dc1 are on standby")
		s.inNames("switch --to primary --check", "^Ready to switch: yes")
		s.inNames("switch --to primary", "^Switched: the clients of dc1 are on primary")
		s.write(cl, "back")
		s.switchTo(standby, standby)
		kept := s.written
		s.write(cl, "only on the second cluster")
		s.inNames("status --wide", "^Failed over")
		s.inNames("failback --all", "failback is refused(?s:.*)lockstep switch --to primary")
		s.inNames("late list", "no diverged record")
		s.inNames("switch --to primary --check", "^Ready to switch: no, because .*was written")
		s.inNames("switch --to primary --discard-local", "^Switched: the clients of dc1 are on primary")
		require.Equal(s, kept, s.read(standby))

		first := kadm.NewClient(s.Client(s.Net.Host(primary, "admin"), s.clusters[primary].Addr(0)))
		topics, err := first.ListTopics(s.Context())
		require.NoError(s, err)
		require.Equal(s, []string{"t"}, topics.Names(), "Lockstep keeps nothing there")
		groups, err := first.ListGroups(s.Context())
		require.NoError(s, err)
		require.Empty(s, groups)
	})
}

func TestAReadOnlyClusterIsLost(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		cl := s.beginReadOnly()
		s.clusters[primary].Down()
		s.inNames("status", `^Cluster primary unreachable(?s:.*)lockstep switch --to standby --lost`)
		s.inNames("switch --to standby --lost", "^Switched: the clients of dc1 are on standby")
		s.write(cl, "afterwards")
		require.Equal(s, s.written, s.read(standby))
		require.NoError(s, s.commitAs(standby, javaClient, "evicted", 7), "members are spared without a second ledger too")
	})
}

func TestTheFrontOfAReadOnlyClusterOpensOnCommand(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		cl := s.beginReadOnly()
		s.lose(standby)
		s.link(false)
		s.startAs(world.ReadOnly, standby)
		time.Sleep(20 * time.Second)
		require.Error(s, s.get(standby, "/readyz", nil))
		require.Regexp(s, "^Switched: ", s.run(standby, "switch --to primary --lost"))
		s.write(cl, "without the second cluster")
	})
}

func TestRemovingReadOnlyMirrorsBothWays(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		cl := s.beginReadOnly()
		s.plan.Shape = world.TwoSites
		require.NoError(s, s.node(standby).Save(s.node(standby).File()))
		time.Sleep(10 * time.Second)
		require.Regexp(s, `restart for them.*clusters`, s.node(standby).ReadLog())
		s.inNames("list --admin "+instanceIP(standby)+":9644 --cluster primary", "cluster primary is read_only")

		s.start(primary)
		s.inNames("switch --to standby --check", "^Ready to switch: no")
		require.NoError(s, s.instances[standby].Stop(time.Minute))
		s.start(standby)
		for _, to := range []string{standby, primary} {
			s.write(cl, "before the switch to "+to)
			s.switchTo(standby, to)
		}
		require.Equal(s, s.written, s.read(primary))
	})
}

// A switch that is refused because clients have written to the second cluster advises this.
func TestRemovingReadOnlyOpensTheWayBack(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		cl := s.beginReadOnly()
		s.switchTo(standby, standby)
		s.write(cl, "on the second cluster")
		require.NoError(s, s.instances[standby].Stop(time.Minute))
		s.start(standby)
		s.start(primary)
		s.write(cl, "after the restart")
		s.inNames("status", "^Failed over to standby(?s:.*)lockstep failback --all")
		s.run(standby, "failback --all")
		s.switchTo(standby, primary)
		s.write(cl, "back")
		require.Equal(s, s.written, s.read(primary))
	})
}

func TestAWaveLeavesAReadOnlyCluster(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		require.NoError(s, s.clusters[primary].CreateTopic("bills", 1, nil))
		cl, billing := s.beginReadOnly(), s.client(standby, kgo.ClientID("billing"))
		bill := func() { require.NoError(s, billing.ProduceSync(s.Context(), &kgo.Record{Topic: "bills"}).FirstErr()) }
		bill()
		for _, to := range []string{standby, primary, standby} {
			s.inNames("switch --check --mirror billing --to "+to, "^Ready to switch: yes")
			s.inNames("switch --mirror billing --to "+to, "^Switched: the clients of billing are on "+to)
		}
		bill()
		s.write(cl, "still on the first cluster")
		s.inNames("status", "billing.* standby")
		s.inNames("switch --check --to standby", "^Ready to switch: yes")
		s.inNames("switch --to standby", "^Switched: the clients of dc1 are on standby")
		s.write(cl, "moved")
		require.Equal(s, s.written, s.read(standby))
	}, func(s *twoSites) {
		s.mirrorKeys = ", waves: [{name: billing, clients: {ids: [billing]}, topics: [bills]}]"
	})
}
