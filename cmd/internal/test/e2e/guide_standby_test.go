//go:build stories

package e2e_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// TestStandbyRunbook gives the commands of docs/standby.md with this test's addresses, each at another machine, while
// clients are at work. The lost site takes their last records along, and the guide brings each back once.
func TestStandbyRunbook(t *testing.T) {
	t.Parallel() // the guides mostly wait for groups and leases
	c, g := newCountry(t, "primary", "standby", false), newGuide(t, "standby.md")
	require.LessOrEqual(t, len(g.ran), 12, "the guide stays short")
	g.ctx = c.ctx
	w := newWorkload(c)
	primary, standby := c.sites[0], c.sites[1]
	p1 := primary.machines[0]
	p2 := primary.machines[1]
	s1 := standby.machines[0]
	s2 := standby.machines[1]
	line := func(command string) string {
		t.Helper()
		g.tick(strings.TrimPrefix(command, "lockstep "))
		return strings.NewReplacer("kafka.example:9092", c.address(), "p1,p2", primary.hosts(), "s1,s2", standby.hosts()).Replace(command)
	}
	start := func(p *place) {
		at := strings.NewReplacer("primary", p.name).Replace
		p.start(at(line("LOCKSTEP_SITE=primary lockstep serve")), at(line("haproxy -f lockstep-haproxy-primary.cfg")))
	}

	put(c.ctx, t, primary.kafka.Bootstrap(), "audit", 0, "shared")
	c.once(line("lockstep init --standby --source primary.properties --destination standby.properties --address kafka.example:9092 "+
		"--hosts primary=p1,p2 --hosts standby=s1,s2"), "^Wrote lockstep.yaml")
	c.once(line("lockstep check"), "^Ready to serve")
	for _, p := range c.sites {
		c.distribute(p, "lockstep-haproxy-"+p.name+".cfg")
		start(p)
	}
	for _, m := range []*firstHour{p1, p2, s1, s2} {
		m.say(line("lockstep status"), "^Ready to fail over")
	}
	g.connect(c.address(), kgo.Dialer(c.dial))
	g.order()
	s2.await("lockstep verify --mirror dc1 --caught-up")
	s2.await("lockstep groups sync --mirror dc1 --all")
	w.start(c.address())
	w.commits()
	p1.say(line("lockstep switch --to standby --check --try-logins")+" --max-pause 60s", `(?m)^Ready to switch: yes, to cluster standby\.`)
	p1.once(line("lockstep ledger export --output ledger.json"), "Exported the ledger")

	c.link.Stall()
	put(c.ctx, t, c.address(), "audit", 1, "stranded")
	w.writes()
	c.lose(primary)
	s1.say(line("lockstep status"), "(?i)^.*(primary.*unreachable|unreachable.*primary)")
	w.forgetCommits()
	s1.once(line("lockstep switch --to standby --lost"), "Switched: .*standby")
	g.order()
	w.goesOn()
	lost := w.missing(c.address())
	require.NotEmpty(t, lost, "the primary has acknowledged records after the link was cut")

	c.restore(primary)
	w.stranded = w.log(primary.kafka.Bootstrap())
	start(primary)
	p1.say(line("lockstep status"), "lockstep failback")
	g.order()
	p1.say(line("lockstep failback --all"), "Mirroring again")
	s2.once(line("lockstep diverged export --all --output diverged.jsonl"), fmt.Sprintf(`^Exported %d records `, 1+w.cut(c.address())))
	require.NotContains(t, log(c.ctx, t, c.address(), "audit"), "stranded")
	s2.once(line("lockstep diverged import --all --skip-transactions --input diverged.jsonl"),
		fmt.Sprintf(`Imported %d records\.`, 1+len(lost)))
	s2.once(line("lockstep diverged import --all --skip-transactions --input diverged.jsonl"), `Imported 0 records\.`)
	p2.once(line("lockstep check"), "^Ready to serve")

	w.commits()
	p2.switchWith(line("lockstep switch --to primary"))
	g.order()
	w.goesOn()
	require.Equal(t, 1, strings.Count(log(c.ctx, t, c.address(), "audit"), "stranded"))
	s1.say(line("lockstep status"), "^Ready to fail over")
	s1.once(line("lockstep check"), "^Ready to serve")
	w.judge(c.address(), lost...)
	g.finish()
}
