package worlds

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// earlyWave begins the list of waves.
const earlyWave = ", waves: [{name: early, clients: {ids: [early]}, topics: [early], groups: [named]}"

// runConfiguredWaves has earlyWave and further ones. The group and the user of each name have a config on both clusters.
func runConfiguredWaves(t *testing.T, further string, names []string, f func(configured)) {
	runTwoSites(t, func(s *twoSites) {
		c := configure(s, names...)
		require.NoError(s, s.clusters[primary].CreateTopic("early", 1, nil))
		s.mirrorKeys = ", metadata_refresh: 10s, " + writesAtOnce + earlyWave + further + "]"
		s.start(primary)
		s.start(standby)
		s.awaitCheck(primary, "standby --mirror early")
		c.settles(50000, 50000, names...)
		f(c)
	})
}

// settles lets both directions sync a few times, and then compares the values of both clusters.
func (c configured) settles(atPrimary, atStandby int, names ...string) {
	c.Helper()
	time.Sleep(35 * time.Second)
	for _, name := range names {
		require.NoError(c, errors.Join(c.has(primary, name, atPrimary), c.has(standby, name, atStandby)))
	}
}

func TestGroupConfigsAndQuotasFollowWhileAnyWaveStays(t *testing.T) {
	for first, last := range map[string]string{"early": "dc1", "dc1": "early"} {
		t.Run(first, func(t *testing.T) {
			runConfiguredWaves(t, "", []string{"old"}, func(c configured) {
				c.set(c.brokers[primary], 51000, "old", "new", "removed")
				c.run(primary, "switch --to standby --mirror "+first)
				require.NoError(c, errors.Join(c.has(standby, "old", 51000), c.has(standby, "new", 51000), c.has(standby, "removed", 51000)))

				c.set(c.brokers[primary], 0, "removed")
				for _, n := range []int{52000, 53000} {
					c.set(c.brokers[primary], n, "old", "new")
					c.settles(n, n, "old", "new")
				}
				c.settles(0, 0, "removed")

				c.set(c.brokers[primary], 54000, "new")
				require.NotContains(c, c.run(primary, "switch --check --to standby --mirror "+last), "keeps its own value")
				c.run(primary, "switch --to standby --mirror "+last)
				require.NoError(c, c.has(standby, "new", 54000))
				c.set(c.brokers[standby], 55000, "old", "new")
				c.settles(55000, 55000, "old", "new")
			})
		})
	}
}

func TestWhatIsSetForAMovedWaveStays(t *testing.T) {
	names := []string{"named", "seen"}
	runConfiguredWaves(t, "", names, func(c configured) {
		stands := func(n int) {
			c.Helper()
			require.NoError(c, errors.Join(c.has(standby, "named", n), c.has(standby, "seen", n)))
		}
		c.client(primary, kgo.ClientID("early"), kgo.ConsumerGroup("seen"), kgo.ConsumeTopics("early"))
		time.Sleep(15 * time.Second)
		c.set(c.brokers[primary], 51000, names...)
		c.run(primary, "switch --to standby --mirror early")
		stands(51000)
		// 51000 is the operator's too, although the switch had once set it.
		for _, step := range []struct{ standby, primary int }{{52000, 57000}, {51000, 56000}, {51000, 0}} {
			c.set(c.brokers[standby], step.standby, names...)
			c.set(c.brokers[primary], step.primary, names...)
			time.Sleep(35 * time.Second)
			stands(step.standby)
		}
	})
}

func TestACLsFollowAfterAWaveHasMoved(t *testing.T) {
	for name, further := range map[string]string{
		"the mirror has topics": "",
		"waves have all":        ", {name: late, clients: {ids: [late]}, topics: ['.*']}",
	} {
		t.Run(name, func(t *testing.T) {
			runConfiguredWaves(t, further, nil, func(c configured) {
				r := renamed{c}
				r.add(primary, "a+x")
				r.run(primary, "switch --to standby --mirror early")
				require.NoError(r, r.holds(standby, "a+x"))
				time.Sleep(35 * time.Second)
				r.add(standby, "own+x")
				r.add(primary, "a-s")
				_, err := kadm.NewClient(r.brokers[primary]).DeleteACLs(r.Context(), readRule("a+x"))
				require.NoError(r, err)
				time.Sleep(35 * time.Second)
				require.NoError(r, errors.Join(r.holds(primary, "a-s"), r.holds(standby, "a-s own+x")))
			})
		})
	}
}
