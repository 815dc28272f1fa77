//go:build long

//test:part pipelines

package e2e_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// busyFor outlasts a heartbeat's interval and the first rebalance of a group, so a library that joins in the background has done so.
const busyFor = 12 * time.Second

// busy returns an event during which the pipelines hold records that they have polled, and have yet to write and commit them.
func (s *pipelines) busy(event func()) func() {
	return func() {
		s.gates(false)
		backoff.Sleep(s.ctx, 2*time.Second)
		event()
		backoff.Sleep(s.ctx, busyFor)
		s.gates(true)
	}
}

// standbyWithPipelines is the installation of the standby's guide.
type standbyWithPipelines struct {
	*business
	*pipelines
}

// newStandbyWithPipelines takes a further line for the mirror, or "".
func newStandbyWithPipelines(t *testing.T, all []pipeline, line string) *standbyWithPipelines {
	users := &e2e.Binary{WithoutRace: true} // four instances with the race detector would starve the clients
	t.Cleanup(users.Remove)
	c := newCountryWith(t, users, "primary", "standby", false)
	b := &business{country: c, primary: c.sites[0], standby: c.sites[1]}
	createPipelineTopics(c.ctx, t, b.primary.kafka.Bootstrap(), all)
	c.run(fmt.Sprintf("lockstep init --standby --source primary.properties --destination standby.properties --address %s "+
		"--hosts primary=%s --hosts standby=%s", c.address(), b.primary.hosts(), b.standby.hosts()))
	before, after, found := strings.Cut(c.read("lockstep.yaml"), "\n    topics:")
	require.True(t, found)
	c.save("lockstep.yaml", before+"\n    "+line+"\n    topics:"+after)
	for _, p := range c.sites {
		c.distribute(p, "lockstep-haproxy-"+p.name+".cfg")
		b.boot(p)
	}
	b.agree(b.primary)
	return &standbyWithPipelines{b, startPipelines(c.ctx, t, "lockstep", c.address(), all)}
}

// fallBehind lets the other cluster lack the outputs of the last 6 s, and the input of the last 2 s. So the pipelines must write
// output again, and their positions lie beyond the copy's end.
func (s *standbyWithPipelines) fallBehind(other *place) {
	other.machines[0].await("lockstep status --check")
	other.machines[0].run(`lockstep pause --regex 'out\..*'`)
	backoff.Sleep(s.ctx, 4*time.Second)
	s.link.Stall()
	backoff.Sleep(s.ctx, 2*time.Second)
}

func (s *standbyWithPipelines) claim(to *place) {
	to.machines[1].once("lockstep switch --lost --force --to "+to.name, "Switched: .*"+to.name)
}

// bringBack starts a lost site again, and lets its cluster follow.
func (s *standbyWithPipelines) bringBack(lost *place) {
	s.restore(lost)
	s.boot(lost)
	s.agree(s.other(lost))
	lost.machines[0].say("lockstep status", "lockstep failback")
	lost.machines[0].say("lockstep failback --all", "Mirroring again")
	s.settle()
}

// loseSites fails over twice, the second time while the pipelines are busy.
func (s *standbyWithPipelines) loseSites() pipelineFates {
	first := s.through("lost site", func() {
		s.fallBehind(s.standby)
		s.lose(s.primary)
		s.claim(s.standby)
	})
	s.bringBack(s.primary)
	second := s.through("lost site while busy", func() {
		s.fallBehind(s.primary)
		s.busy(func() {
			s.lose(s.standby)
			s.claim(s.primary)
		})()
	})
	for name, f := range second {
		first[name] = pipelineFate{ended: f.ended || first[name].ended, lacks: f.lacks + first[name].lacks}
	}
	return first
}

// cutLink fails over while the pipelines go on at the primary. They move when the link returns.
func (s *standbyWithPipelines) cutLink() pipelineFates {
	return s.through("cut link", func() {
		s.fallBehind(s.standby)
		s.claim(s.standby)
		backoff.Sleep(s.ctx, 5*time.Second)
		s.link.Resume()
		s.agree(s.standby)
	})
}

// withoutLockstep returns what rebalances and outages of a plain broker do to the pipelines.
func withoutLockstep(ctx context.Context, t *testing.T, all []pipeline) (rebalances, outages pipelineFates) {
	cluster := testkafka.Start(t, testkafka.Options{Name: "plain", Props: map[string]string{"broker.session.timeout.ms": "9000"}}) // Kafka's default
	defer cluster.Close()
	createPipelineTopics(ctx, t, cluster.Bootstrap(), all)
	s := startPipelines(ctx, t, "plain", cluster.Bootstrap(), all)
	defer s.end()
	rebalances = s.through("rebalance", func() { s.joinAndLeave(2, func() {}) }, func() {
		s.gates(false)
		s.joinAndLeave(3, func() { s.gates(true) })
	})
	outage := func() {
		require.NoError(t, cluster.Kill(1))
		require.NoError(t, cluster.StartBroker(ctx, 1))
	}
	return rebalances, s.through("outage", outage, s.busy(outage))
}

func TestAFailoverIsNoWorseThanAnOutage(t *testing.T) {
	var all []pipeline
	for _, l := range slices.Concat(foreign.Clients(), foreign.Frameworks()) {
		all = append(all, pipelinesOf(l)...)
	}
	all = append(all, streamsPipelines()...)
	rebalances, outages := withoutLockstep(withTimeout(t, 5*time.Minute), t, all)

	s := newStandbyWithPipelines(t, all, "")
	lost := s.loseSites()
	s.primary.machines[0].say("lockstep status", "acknowledged and not stored")
	s.bringBack(s.standby)
	cut := s.cutLink()

	table := "| library | pipeline | rebalances | outages | lost sites | cut link |\n|---|---|---|---|---|---|\n"
	cells := func(p pipeline) string {
		rebalanced := rebalances[p.name()].String()
		if p.streams != nil {
			rebalanced = "-"
		}
		return fmt.Sprintf("%s | %v | %v | %v", rebalanced, outages[p.name()], lost[p.name()], cut[p.name()])
	}
	for i, p := range all {
		frail := p.endsInSomeRebalances() || rebalances[p.name()].ended || outages[p.name()].ended
		for _, f := range []pipelineFate{lost[p.name()], cut[p.name()]} {
			assert.True(t, frail || !f.ended, "%s ends only at a failover: %s", p.name(), cells(p))
			assert.Zero(t, f.lacks, "%s lacks output: %s", p.name(), cells(p))
		}
		alike := func(o pipeline) bool { return o.library.Name == p.library.Name && cells(o) == cells(p) }
		if slices.ContainsFunc(all[:i], alike) {
			continue
		}
		var ways []string
		for _, o := range all {
			if alike(o) {
				ways = append(ways, o.way)
			}
		}
		table += fmt.Sprintf("| %s | %s | %s |\n", p.library.Title(), strings.Join(ways, ", "), cells(p))
	}
	e2e.Publish(t, "docs/reference/clients.md", "an outage", table)
}

// The wave's clients have a front of their own, and an attempt of their own fails it over.
func TestPipelinesOfAWaveSurviveAFailover(t *testing.T) {
	all := slices.DeleteFunc(pipelinesOf(foreign.Clients()[0]), pipeline.endsInSomeRebalances)
	s := newStandbyWithPipelines(t, all, `waves: [{name: java, clients: {ids: ['app\..*']}, topics: ['out\..*']}]`)
	for name, f := range s.loseSites() {
		assert.Equal(t, pipelineFate{}, f, name)
	}
}
