//go:build long

package e2e_test

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// lifeFigure is something that must not grow. At the end, it may exceed its first value by the noise, which has two parts.
type lifeFigure struct {
	value       float64
	share, plus float64
	// accounted marks what includes things that are kept on purpose. It is checked against the events, and not against the first round.
	accounted bool
	// detail marks what is printed only if it has changed.
	detail bool
}

// lifeFigures holds the figures after a round, by name.
type lifeFigures map[string]lifeFigure

// measure takes the figures after a round, between two switches there and back. Of the switches it takes the best times, because whatever
// else the machine does can only add to them.
func (s *standbyLife) measure(round int) lifeFigures {
	var commands, pauses []float64
	timed := func() lifeEvent {
		event, times := s.timedSwitch()
		commands = append(commands, times.command)
		pauses = append(pauses, times.pause)
		return event
	}
	figures := lifeFigures{}
	s.play(timed)
	s.play(timed)
	s.measureInstances(figures)
	s.measureLedgers(figures, round)
	s.play(timed)
	s.play(timed)
	figures["switch: ms of the command"] = lifeFigure{value: slices.Min(commands), share: 0.25, plus: 500}
	figures["switch: ms of the pause"] = lifeFigure{value: slices.Min(pauses), share: 0.5, plus: 100}
	figures["the machine's load"] = lifeFigure{value: machineLoad(), accounted: true}
	s.Logf("round %d has ended after %v", round, time.Since(s.began).Round(time.Second))
	return figures
}

// measureInstances reads the metrics of the instances that are never restarted, once a second for half a minute, and takes the medians.
// Nothing happens meanwhile but the steady traffic, so the verdict must stay ready.
func (s *standbyLife) measureInstances(figures lifeFigures) {
	metrics := []struct {
		name, metric string
		unit         float64
		noise        lifeFigure
	}{
		// The collector sets its goal in proportion to the live heap. Unlike the heap's size, the goal doesn't swing between collections.
		{"KiB of the heap's goal", "go_memstats_next_gc_bytes", 1024, lifeFigure{share: 0.25}},
		{"KiB resident", "process_resident_memory_bytes", 1024, lifeFigure{share: 0.25}},
		{"goroutines", "go_goroutines", 1, lifeFigure{share: 0.25}},
		{"open files", "process_open_fds", 1, lifeFigure{share: 0.25, plus: 10}},
	}
	samples := map[string][]float64{}
	for range 30 {
		assert.NoError(s, s.verdicts(), "at rest")
		for _, site := range s.sites() {
			text, err := site.lasting.get(s.ctx, "/metrics")
			require.NoError(s, err)
			for _, m := range metrics {
				found := regexp.MustCompile(`(?m)^` + m.metric + ` (\S+)$`).FindSubmatch(text)
				require.NotNil(s, found, m.metric)
				value, err := strconv.ParseFloat(string(found[1]), 64)
				require.NoError(s, err)
				name := site.lasting.id + ": " + m.name
				samples[name] = append(samples[name], value/m.unit)
				figure := m.noise
				figure.value = medianOf(samples[name])
				figures[name] = figure
			}
		}
		backoff.Sleep(s.ctx, time.Second)
	}
}

// compare prints the figures of all rounds, and fails the test if one has grown from the first to the last.
func (s *standbyLife) compare(rounds []lifeFigures) {
	all := lifeFigures{}
	for _, figures := range rounds {
		maps.Copy(all, figures)
	}
	first, last := rounds[0], rounds[len(rounds)-1]
	report := "the figures after each round, and the limit for the last:"
	for _, name := range slices.Sorted(maps.Keys(all)) {
		if all[name].detail && first[name].value == last[name].value {
			continue
		}
		report += fmt.Sprintf("\n%-62s", name)
		for _, figures := range rounds {
			report += fmt.Sprintf(" %7.0f", figures[name].value)
		}
		if all[name].accounted {
			continue
		}
		limit := first[name].value*(1+all[name].share) + all[name].plus
		report += fmt.Sprintf("  (%.0f)", limit)
		assert.LessOrEqual(s, last[name].value, limit, "%s has grown from %.0f", name, first[name].value)
	}
	s.Log(report)
	if len(rounds) == 1 {
		s.Log("This life was too short for a second round, so it says nothing about growth.")
	}
}
