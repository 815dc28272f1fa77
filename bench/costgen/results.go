package main

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/report"
	"github.com/lockstep-kafka/lockstep/internal/cost"
)

// results answers each question from the newest run that has the scenario.
type results struct {
	runs    []*report.Run // the newest first
	missing error         // all questions without an answer
}

// load leaves out quick and partial runs.
func load(dir string) (*results, error) {
	runs, err := report.Published(dir, "full", "core", "distance", "growth", "zero-loss")
	if err != nil {
		return nil, err
	}
	slices.SortFunc(runs, func(a, b *report.Run) int { return b.Started.Compare(a.Started) })
	return &results{runs: runs}, nil
}

func (r *results) find(scenario string) (*report.Run, *report.Scenario) {
	for _, run := range r.runs {
		for _, s := range run.Scenarios {
			if s.Name == scenario && len(s.Samples) > 0 {
				return run, s
			}
		}
	}
	return &report.Run{}, &report.Scenario{}
}

func (r *results) run(scenario string) *report.Run {
	run, _ := r.find(scenario)
	return run
}

func (r *results) lacks(scenario, what string) {
	r.missing = errors.Join(r.missing, fmt.Errorf("scenario %s lacks %s", scenario, what))
}

func (r *results) median(scenario, kase, metric string) float64 {
	_, s := r.find(scenario)
	var values []float64
	for _, x := range s.Samples {
		if v, ok := x.Values[metric]; ok && x.Peer == report.Subject && x.Case == kase {
			values = append(values, v)
		}
	}
	if len(values) == 0 {
		r.lacks(scenario, metric+" "+kase)
	}
	return report.SpreadOf(values).Median
}

// cases returns the sorted numbers in the names of those cases that have the given format.
func (r *results) cases(scenario, format string) (numbers []int) {
	_, s := r.find(scenario)
	for _, x := range s.Samples {
		var n int
		if _, err := fmt.Sscanf(x.Case, format, &n); err == nil && fmt.Sprintf(format, n) == x.Case && x.Peer == report.Subject {
			numbers = append(numbers, n)
		}
	}
	slices.Sort(numbers)
	numbers = slices.Compact(numbers)
	if len(numbers) < 2 {
		r.lacks(scenario, "two cases")
	}
	return numbers
}

func (r *results) figures() cost.Figures {
	round := func(v float64) float64 { return math.Round(v*1000) / 1000 }
	of := func(scenario, metric string) float64 { return round(r.median(scenario, "", metric)) }
	run := r.run("catchup")
	f := cost.Figures{
		Machine: fmt.Sprintf("%d × %s", run.Machine.CPUs, run.Machine.Processor), Date: run.Started.Format(time.DateOnly),
		CatchUpMBs: of("catchup", "mb_s"), MirrorCPU: of("catchup", "cpu_s_gb"), MirrorMB: of("catchup", "rss_mb"),
		ReadCPU: of("consume", "cpu_s_gb"), ReadMB: of("consume", "rss_mb"),
	}
	at := func(metric string) float64 { return r.median("latency", "1000 records/s", metric) }
	f.Steady = cost.SteadyLoad{MBs: 1.024, Cores: round(at("cpu_pct") / 100), P99Ms: round(at("p99_ms"))}
	if sizes := r.cases("growth-partitions", "%d"); len(sizes) > 1 {
		rss := func(n int) float64 { return r.median("growth-partitions", fmt.Sprint(n), "rss_mb") }
		least, most := sizes[0], sizes[len(sizes)-1]
		f.PartitionMB = round((rss(most) - rss(least)) / float64(most-least))
	}
	return f
}
