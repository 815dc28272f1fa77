package worlds

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// onBothClusters calls f when the sink and the application have moved at two sites, and the producer has not.
func onBothClusters(t *testing.T, keys string, f func(*estate.Deployment, *estate.Workload)) {
	onPipeline(t, world.TwoSites, keys, func(s *estate.Deployment, c *estate.Workload) {
		keepTwoInSync(s)
		cutOut(s, sinkWave, middleWave)
		s.ExpectEventually("switch --to new --mirror middle --check",
			exitFailed, "reads topic out of wave middle.*lockstep switch --mirror sinks --to new")
		c.Waited("producer")
		s.Switch("sinks", "--to", "new")
		s.Switch("middle", "--to", "new")
		if out, code := s.Run("status --check"); code == 0 {
			require.Contains(s, out, "of 2 topics", "a wave is not ready before the other cluster follows it")
		}
		require.Less(s, c.Waited("producer"), 200*time.Millisecond)
		s.ExpectEventually("status --check", 0, "^Ready to fail over: [^\n]* of 2 topics;[^\n]*\n[^!✗]*$")
		f(s, c)
	})
}

func TestWavesAtTwoSites(t *testing.T) {
	onBothClusters(t, "", func(s *estate.Deployment, c *estate.Workload) {
		require.NotContains(s, s.Expect("status", 0, "The clients of middle, sinks are on new, and the others on old"), "! other topics")
		s.Expect("describe --mirror middle", 0, "MIRRORING")
		s.Expect("verify --mirror middle", 0, "")
		s.Expect("check", 0, "")
		s.Expect("drill", 0, "")
		s.Expect("drill --mirror middle", 0, "")
		s.Expect("failback --all", exitFailed, "")
		stray := s.Connect("stray", s.Front("dc1"))
		require.ErrorIs(s, stray.ProduceSync(s.Context(), &kgo.Record{Topic: "out", Value: []byte("x")}).FirstErr(), kerr.PolicyViolation)
		s.Expect("switch --to old --mirror sinks --check", exitFailed, "lockstep switch --mirror middle --to old")
		s.Switch("dc1")
		// With all on one cluster, the waves can leave the file.
		cutOut(s)
		s.Switch("dc1", "--back")
		time.Sleep(5 * time.Second)
		s.Audit(c)
	})
}

func TestASwitchWaitsUntilRemovedWavesHaveLeftTheLedger(t *testing.T) {
	onBothClusters(t, "", func(s *estate.Deployment, c *estate.Workload) {
		s.Switch("dc1")
		s.Mirrors[0].Keys = estate.WithWaves()
		s.Configure()
		s.ExpectEventually("switch --to old", 0, "Switched")
		time.Sleep(10 * time.Second)
		s.Audit(c)
	})
}

func TestAFailoverNamesWavesThatHaveJustLeftTheFile(t *testing.T) {
	onBothClusters(t, "", func(s *estate.Deployment, _ *estate.Workload) {
		s.Switch("dc1")
		s.Mirrors[0].Keys = estate.WithWaves()
		s.Configure()
		time.Sleep(300 * time.Millisecond)
		s.Expect("switch --to old --lost --force", 0, unwrapped("middle.* has left the file.* put it back"))
		cutOut(s, sinkWave, middleWave)
		require.NotContains(s, s.Expect("switch --to old --lost --force", 0, unwrapped("middle have moved too")), "left the file")
		require.NoError(s, s.Connect("middle", s.Front("dc1")).ProduceSync(s.Context(), &kgo.Record{Topic: "out"}).FirstErr())
	})
}

func TestADrillFindsTheTopicOfAWave(t *testing.T) {
	onTopics(t, world.TwoSites, estate.WithWaves(`{name: shop, clients: {ids: [shop]}, topics: [orders]}`), func(s *estate.Deployment) {
		s.ExpectEventually("status --check", 0, "of 2 topics")
		s.Expect("drill --topic events --topic orders", 0, "")
		s.Expect("verify --mirror dc1 --topic orders", 0, "") // the drill suggests that if the copy differs
	}, "events", "orders")
}

// A moved wave is copied in the other direction than the rest of its mirror, and the alerts must see both.
func TestMetricsFollowEachWave(t *testing.T) {
	onBothClusters(t, "", func(s *estate.Deployment, _ *estate.Workload) {
		lagging := func() (topics []string) {
			time.Sleep(time.Minute)
			behind := regexp.MustCompile(`lockstep_mirror_lag_seconds{mirror="(\w+)",partition="0",topic="(\w+)"} \d\d`)
			for _, n := range s.Nodes() {
				for _, m := range behind.FindAllStringSubmatch(scrape(s, s.Net.Host("old", "prometheus"), n.Address(world.AdminPort)), -1) {
					topics = append(topics, m[2]+" of "+m[1])
				}
			}
			return topics
		}
		require.Empty(s, lagging())
		s.Expect("pause --topic in", 0, "")
		s.Expect("pause --topic out", 0, "")
		require.ElementsMatch(s, []string{"in of dc1", "out of middle"}, lagging())
	})
}

func TestMovedGroupsKeepTheirPlaceInTopicsThatStay(t *testing.T) {
	onBothClusters(t, "", func(s *estate.Deployment, c *estate.Workload) {
		time.Sleep(20 * time.Second)
		c.Paused.Store(true)
		time.Sleep(20 * time.Second)
		s.Lose("new")
		s.ExpectEventually("status --check", exitSourceGone, "^Cluster new unreachable.*lockstep switch --to old --lost")
		s.Expect("switch --to old --lost", 0, "middle have moved too")
		c.Paused.Store(false)
		time.Sleep(30 * time.Second)
		s.Audit(c)
	})
}

func TestWavesStayProtectedWhicheverSiteIsLost(t *testing.T) {
	for _, lost := range []string{"old", "new"} {
		t.Run(lost, func(t *testing.T) {
			onBothClusters(t, estate.Protected, func(s *estate.Deployment, c *estate.Workload) {
				s.ExpectEventually("status", 0,
					`on cluster old: 1 topic protected now \(in\).*on cluster new: 1 topic protected now \(out\)`)
				report := strings.Join(strings.Fields(s.FailOver(lost)), " ")
				require.Contains(s, report,
					"Nothing that a front has acknowledged or shown is missing in "+map[string]string{"old": "in", "new": "out"}[lost])
				require.Equal(s, 1, strings.Count(report, allWhole), report)
				time.Sleep(30 * time.Second)
				s.Restore(lost)
				s.Expect("failback --all", 0, "Mirroring again")
				s.ExpectEventually("status --check", 0, `2 topics protected now \(in, out\). Transactions are protected`)
				s.Audit(c)
			})
		})
	}
}

// An instance that dies while it sets a copy up leaves an empty topic. That a moved wave is mirrored from there says nothing about it.
func TestAnEmptyTopicIsTakenOverWhileWavesAreApart(t *testing.T) {
	onBothClusters(t, "", func(s *estate.Deployment, _ *estate.Workload) {
		require.NoError(s, s.Destination.CreateTopic("later", 1, nil))
		require.NoError(s, s.Source.CreateTopic("later", 1, nil))
		s.ExpectEventually("describe --topic later", 0, "MIRRORING")
	})
}

// The lost cluster's ledger learns of the failover for the mirror first, while nobody runs the wave.
func TestAFailoverTakesAWaveThatOnlyTheLostSiteHas(t *testing.T) {
	runTwoSites(t, func(s *twoSites) {
		s.begin()
		s.link(true)
		require.NoError(s, s.instances[primary].Kill())
		s.mirrorKeys = `, waves: [{name: shop, clients: {ids: [shop]}, topics: [t]}]`
		s.start(primary)
		time.Sleep(20 * time.Second)
		require.NoError(s, s.instances[primary].Kill())
		s.failOver(standby)
		s.link(false)
		time.Sleep(20 * time.Second)

		require.NoError(s, s.instances[standby].Kill())
		s.start(standby)
		time.Sleep(20 * time.Second)
		require.Empty(s, s.standing(standby).WavesElsewhere)
		s.write(s.client(standby, kgo.ClientID("shop")), "in the wave")
		require.Equal(s, s.written, s.read(standby))
	})
}
