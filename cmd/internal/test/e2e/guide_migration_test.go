//go:build stories

package e2e_test

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// TestMigrationRunbook gives the commands of docs/migration.md with this test's addresses, while clients are at work.
// TestMigrationEndsWithoutLockstep has real applications for its last steps.
func TestMigrationRunbook(t *testing.T) {
	t.Parallel() // the guides mostly wait for groups and leases
	c, g := newCountry(t, "old", "new", false), newGuide(t, "migration.md")
	g.ctx = c.ctx
	w := newWorkload(c)
	old, site := c.sites[0].kafka, c.sites[1]
	l1, l2 := site.machines[0], site.machines[1]
	line := migrationLines(c, g)
	toNew := func() {
		l1.say(line("lockstep switch --to new --check")+" --max-pause 60s", "^Ready to switch: yes")
		l1.say(line("lockstep switch --to new --check --try-logins")+" --max-pause 60s", `(?m)^Ready to switch: yes, to cluster new\.`)
		l1.switchWith(line("lockstep switch --to new"))
		g.order()
		w.goesOn()
		l1.say("lockstep list", " 5 MIRRORING")
	}

	put(c.ctx, t, old.Bootstrap(), "audit", 0, "shared")
	c.once(line("lockstep init --source old.properties --destination new.properties --address lockstep.example:9092 --hosts l1,l2"),
		"^Wrote lockstep.yaml")
	c.once(line("lockstep check"), "^Ready to serve")
	c.distribute(site, "lockstep-haproxy.cfg")
	site.start(line("lockstep serve"), line("haproxy -f lockstep-haproxy.cfg"))
	l2.say(line("lockstep status"), "^The copy is ready")
	g.connect(c.address(), kgo.Dialer(c.dial))
	g.order()
	l2.say(line("lockstep verify --mirror dc1"), "are equal: 2 records")
	w.start(c.address())
	w.commits()

	toNew()
	w.commits()
	l2.switchWith(line("lockstep switch --to old"))
	g.order()
	w.goesOn()
	toNew()

	put(c.ctx, t, old.Bootstrap(), "audit", end(c.ctx, t, old.Bootstrap(), "audit"), "forgotten")
	l1.say(line("lockstep status"), "written to past the proxy")
	l1.once(line("lockstep diverged list"), "audit")
	l1.once(line("lockstep diverged export --all --output diverged.jsonl"), "^Exported 1 record ")
	l1.once(line("lockstep diverged import --all --input diverged.jsonl"), `Imported 1 record\.`)
	awaitMarkers(c.ctx, t, c.address(), "audit")
	require.Contains(t, log(c.ctx, t, c.address(), "audit"), "forgotten")

	leaveLockstep(c, g, w, line)
	g.finish()
}

// migrationLines returns the function that gives a command of the guide this test's addresses.
func migrationLines(c *country, g *guide) func(string) string {
	return func(command string) string {
		g.t.Helper()
		g.tick(strings.TrimPrefix(command, "lockstep "))
		return strings.NewReplacer("lockstep.example:9092", c.address(), "l1,l2", c.sites[1].hosts()).Replace(command)
	}
}

// leaveLockstep gives the guide's last three steps.
func leaveLockstep(c *country, g *guide, w *workload, line func(string) string) {
	t := g.t
	old := c.sites[0].kafka
	site := c.sites[1]
	l1, l2 := site.machines[0], site.machines[1]
	for i, m := range site.machines {
		m.save("lockstep.yaml",
			regexp.MustCompile(`(?m)^  - name: old\n(    .*\n)+|^mirrors:\n( .*\n)+`).ReplaceAllString(m.read("lockstep.yaml"), ""))
		require.NoError(t, site.instances[i].Stop(time.Minute))
		site.startInstance(i, "lockstep serve")
		m.await("lockstep list")
		g.order()
	}
	l1.say("lockstep status", `^Moved to this cluster: .*\n.*\n  \$ lockstep delete --mirror dc1`)
	l1.once(line("lockstep delete --mirror dc1"), "^Deleted")
	old.Close()
	g.order()

	l1.once(line("lockstep detach --all"), "Detached: 3 topics")
	g.order()
	l1.say(line("lockstep detach --check"), "^Detached: 3 topics")
	l2.say(line("lockstep status"), `(?s)^Detached: Lockstep still has.*127\.0\.0\.1`)
	g.producer.Close()
	g.consumer.Close()
	g.connect(site.kafka.Bootstrap())
	w.goesOn()
	w.stop()
	w.start(site.kafka.Bootstrap())
	l2.say(line("lockstep status"), "^Detached: no client for")
	for _, instance := range site.instances {
		require.NoError(t, instance.Kill())
	}
	g.order()
	w.goesOn()
	w.judge(site.kafka.Bootstrap())
}
