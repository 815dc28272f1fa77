//go:build long

//test:part switch

package e2e_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// TestMigrationFromAReadOnlyCluster follows docs/migration.md with the differences of docs/how-to/read-only.md.
func TestMigrationFromAReadOnlyCluster(t *testing.T) {
	c, g := newCountry(t, "old", "new", false), newGuide(t, "migration.md")
	g.ctx = c.ctx
	w, line := newWorkload(c), migrationLines(c, g)
	old, site := c.sites[0].kafka, c.sites[1]
	l1, l2 := site.machines[0], site.machines[1]
	toNew := func() {
		l1.say(line("lockstep switch --to new --check")+" --max-pause 60s", "^Ready to switch: yes")
		l1.say(line("lockstep switch --to new --check --try-logins")+" --max-pause 60s", `(?m)^Ready to switch: yes, to cluster new\.`)
		l1.switchWith(line("lockstep switch --to new"))
	}

	put(c.ctx, t, old.Bootstrap(), "audit", 0, "shared")
	c.once(line("lockstep init --source old.properties --destination new.properties --address lockstep.example:9092 --hosts l1,l2")+
		" --one-way", "^Wrote lockstep.yaml")
	c.once(line("lockstep check"), "^Ready to serve")
	c.distribute(site, "lockstep-haproxy.cfg")
	site.start(line("lockstep serve"), line("haproxy -f lockstep-haproxy.cfg"))
	l2.say(line("lockstep status"), "^Ready to fail over")
	g.connect(c.address(), kgo.Dialer(c.dial))
	g.order()
	l2.say(line("lockstep verify --mirror dc1"), "are equal: 2 records")

	// The way back is open until a client writes to the new cluster.
	toNew()
	l2.switchWith(line("lockstep switch --to old"))
	g.order()
	require.Equal(t, g.next, end(c.ctx, t, old.Bootstrap(), "orders"))

	w.start(c.address())
	w.commits()
	toNew()
	g.order()
	w.goesOn()
	w.commits()
	l2.say("lockstep switch --to old --check", "^Ready to switch: no, because .* was written")

	put(c.ctx, t, old.Bootstrap(), "audit", end(c.ctx, t, old.Bootstrap(), "audit"), "forgotten")
	l1.say("lockstep late list", "^Cluster old has 1 ")
	l1.once("lockstep late append --all", `Appended 1 record\.`)
	awaitMarkers(c.ctx, t, c.address(), "audit")
	require.Contains(t, log(c.ctx, t, c.address(), "audit"), "forgotten")

	topics, err := admin(t, old).ListTopics(c.ctx)
	require.NoError(t, err)
	for _, name := range topics.Names() {
		require.NotContains(t, name, "lockstep", "Lockstep keeps nothing on the old cluster")
	}
	leaveLockstep(c, g, w, line)
}

func TestFailoverFromAReadOnlyCluster(t *testing.T) {
	t.Run("current", func(t *testing.T) { failOverFromReadOnly(t, testkafka.Options{Name: "old", Props: steady}) })
	t.Run("2.1.1", func(t *testing.T) { failOverFromReadOnly(t, testkafka.Options{Name: "old", Version: "2.1.1"}) })
}

func failOverFromReadOnly(t *testing.T, o testkafka.Options) {
	h, g := newFolder(t), &guide{t: t}
	g.ctx = h.ctx
	old := testkafka.Start(t, o)
	require.NoError(t, content.CreateTopic(h.ctx, old.Bootstrap(), "orders", 1, kept()))
	h.once(fmt.Sprintf("lockstep init --one-way --source %s --destination %s --address %[3]s:19092 --admin-address %[3]s:9644",
		old.Bootstrap(), testkafka.Start(t, testkafka.Options{Name: "new", Props: steady}).Bootstrap(), h.host), "^Wrote lockstep.yaml")
	h.serve("lockstep serve")
	h.say("lockstep status", "^Ready to fail over")
	g.connect(h.host + ":19092")
	g.order()
	h.once("lockstep drill", "passed")
	for _, to := range []string{"new", "old"} {
		h.say("lockstep switch --check --max-pause 60s --to "+to, "^Ready to switch: yes")
		h.switchWith("lockstep switch --to " + to)
	}
	g.order()
	h.await("lockstep verify --caught-up")
	h.await("lockstep groups sync --all")

	require.NoError(t, old.Kill(1))
	h.say("lockstep status", `(?s)^Cluster old unreachable.*lockstep switch --to new --lost`)
	h.once("lockstep switch --to new --lost", "Switched: the clients of dc1 are on new")
	g.order()
}
