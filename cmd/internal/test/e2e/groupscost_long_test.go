//go:build long

//test:part groups

package e2e_test

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
)

func (s *groupSite) metric(l *e2e.Lockstep, name string) float64 {
	_, body, err := l.Get(s.ctx, "/metrics")
	require.NoError(s.t, err)
	m := regexp.MustCompile(`(?m)^` + name + `\S* (\S+)$`).FindStringSubmatch(body)
	require.NotNil(s.t, m, name)
	v, err := strconv.ParseFloat(m[1], 64)
	require.NoError(s.t, err)
	return v
}

// TestGroupsCost prints what 10,000 groups with 100 partitions each cost. Each phase lasts one interval, so that it
// includes one sweep. Run it with -v and without -race.
func TestGroupsCost(t *testing.T) {
	const topic, groups, parts, phase = "cost", 10_000, 100, time.Minute
	s := newGroupSite(t, "900m")
	name := func(i int) string { return fmt.Sprintf("cost-%05d", i) }
	s.topic(topic, parts, 1000)
	var fill errgroup.Group
	fill.SetLimit(16)
	for i := range groups {
		fill.Go(func() error { return s.there.CommitAllOffsets(s.ctx, name(i), sameOffsets(topic, parts, 1)) })
	}
	require.NoError(t, fill.Wait())
	setup := s.mirror(topic, phase.String())
	setup.SessionTimeout = "30s"
	l := e2e.Start(t, &binary, setup)
	measure := func(what string, work func()) {
		began, cpu := time.Now(), s.metric(l, "process_cpu_seconds_total")
		work()
		took, cpu := time.Since(began).Seconds(), s.metric(l, "process_cpu_seconds_total")-cpu
		t.Logf("COST %s: %.1f s, %.1f CPU s (%.1f%% of a core), RSS %.0f MB",
			what, took, cpu, 100*cpu/took, s.metric(l, "process_resident_memory_bytes")/1e6)
	}
	measure("first sync", func() {
		s.arrives(name(groups-1), parts, 1)
		s.shows(l, "/metrics", `lockstep_groups_synced{mirror="dc1"} 10000`)
	})
	at := int64(1)
	// Each second, n of the first pool groups move all their offsets.
	moving := func(n, pool int) {
		var delays []time.Duration
		for end := time.Now().Add(phase); time.Now().Before(end); {
			next, last := time.Now().Add(time.Second), ""
			at++
			for i := range n {
				last = name((int(at)*n + i) % pool)
				s.commit(last, topic, parts, at)
			}
			delays = append(delays, s.arrives(last, parts, at))
			time.Sleep(time.Until(next))
		}
		slices.Sort(delays)
		t.Logf("COST delay after %d commits: median %v, worst %v", n*len(delays), delays[len(delays)/2], delays[len(delays)-1])
	}
	measure("following, no commits", func() { time.Sleep(phase) })
	measure("following, up to 100 groups a second", func() { moving(100, groups) })
	s.acl(reserved().Topics("__consumer_offsets"))
	l.Restart() // it forgets which groups have moved lately
	s.shows(l, "/metrics", `lockstep_groups_synced{mirror="dc1"} 10000`)
	at++
	for i := range 100 {
		s.commit(name(i), topic, parts, at)
	}
	for i := range 100 {
		s.arrives(name(i), parts, at)
	}
	measure("polling, the same 100 groups up to once a second", func() { moving(100, 100) })
	measure("stop", func() { require.Equal(t, groups, s.report(l, 0, "stop", "--topic", topic).InSync) })
}
