package report

import (
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
)

// Goal is what Lockstep sets itself: a bound on a ratio inside a round, or,
// against nobody, on its own value in every round.
type Goal struct {
	Scenario, Case  string // Case "": each case
	Metric, Against string
	Bound           float64
}

// NoWaves is the peer with which a mirror that has waves is compared.
const NoWaves = "Lockstep without waves"

// These are the peer with which swapped logins are compared, and the case in which records are also consumed.
const (
	PassedLogins = "logins passed through"
	LargeBatches = "large batches"
)

// These are the cases of a crowd of logins.
const (
	CrowdWithSCRAM = "SCRAM"
	EndpointHangs  = "token endpoint hangs for 5 s"
)

// Goals are all of them.
func Goals() []Goal {
	const copier, tuned, steady = "kgo copier", "kgo copier, tuned", "1000 records/s"
	return []Goal{
		{"catchup", "", "mb_s", copier, 1.1},
		{"catchup", "", "mb_s", tuned, 1.1},
		{"catchup", "", "cpu_s_gb", tuned, 0.6},
		{"catchup", "", "source_cpu_s_gb", tuned, 1},
		{"catchup", "", "rss_mb", "", 150},
		{"catchup-lz4", "", "mb_s", copier, 2.5},
		{"catchup-lz4", "", "cpu_s_gb", copier, 0.1},
		{"catchup-small", "", "mb_s", copier, 1},
		{"catchup-small-lz4", "", "mb_s", copier, 1},
		{"near", "", "mb_s", copier, 1.2},
		{"usual", "", "mb_s", copier, 1.05},
		{"usual", "", "mb_s", tuned, 1.05},
		{"usual", "", "startup_s", "", 2},
		{"usual", "", "restart_s", copier, 1.5},
		{"wan-stock", "1 partition", "mb_s", tuned, 8},
		{"wan-stock", "1 partition", "mb_s", TunedMirrorMaker, 8},
		{"wan-stock", "100 partitions", "mb_s", tuned, 10},
		{"wan-stock", "100 partitions", "mb_s", TunedMirrorMaker, 1},
		{"wan-stock", "", "twice_pct", "", 10},
		{"shapes", "", "records_s", tuned, 1},
		{"shapes", "", "twice_pct", "", 10},
		{"latency", steady, "p99_ms", copier, 1},
		{"latency", steady, "cpu_pct", copier, 1},
		{"idle", "", "cpu_pct", "", 1.5},
		{"idle", "", "source_cpu_pct", "idle consumer", 1.2},
		{"idle", "", "rss_mb", "", 150},
		{"growth-idle", "", "cpu_pct", "", 10},
		{"growth-idle", "", "rss_mb", "", 1000},
		{"writes", "", "seconds", "ordinary topic", 1.1},
		{"consume", "", "cpu_s_gb", "HAProxy", 1.5},
		{"proxy", "", "produce_cpu_s_gb", "HAProxy", 1.25},
		{"proxy", "", "consume_cpu_s_gb", "HAProxy", 1.25},
		{"logins", "", "produce_mb_s", PassedLogins, 0.95},
		{"logins", "", "consume_mb_s", PassedLogins, 0.95},
		{"switch", "", "fenced_p50_s", "", 0.3},
		{"switch", "", "producer_p50_s", "", 2},
		{"switch", "", "producer_max_s", "", 5},
		{"switch", "", "consumer_p50_s", "", 2},
		{"switch", "", "consumer_max_s", "", 5},
		{"switch-1000", "", "fenced_p50_s", "", 0.7},
		{"switch-1000", "", "producer_p50_s", "an election, without Lockstep", 2},
		{"switch-1000", "", "producer_p50_s", "", 2},
		{"switch-written", "", "fenced_p50_s", "", 1.5},
		{"switch-10000", "", "fenced_p50_s", "", 1},
		{"switch-10000", "", "lost_first_s", "", 3},
		{"switch-50000", "", "fenced_p50_s", "", 1.5},
		{"waves", "", "connections", NoWaves, 1.2},
		{"waves", "", "idle_cpu_pct", NoWaves, 1.2},
		{"waves", "", "fenced_p50_s", NoWaves, 1.2},
		{ZeroLossScenario(20), "", "ack_p99_ms", Stretched, 1.5},
		{ZeroLossScenario(20), "", "produce_mb_s", Stretched, 0.7},
		{FaultsScenario, InstanceKilled, "gap_s", "", 3},
		{FaultsScenario, InstanceHangs, "gap_s", "", 3},
		{FaultsScenario, InstanceRestarts, "gap_s", "", 1},
		{FaultsScenario, InstanceReloads, "gap_s", "", 1},
		{FaultsScenario, BrokerRestarts, "added_gap_s", "", 1},
		{FaultsScenario, BrokerDies, "added_gap_s", "", 1},
		{FaultsScenario, CoordinatorDies, "added_gap_s", "", 1},
		{FaultsScenario, NewTopic, "gap_s", "", 1.5},
		{FaultsScenario, NewTopicAfterKill, "gap_s", "", 3},
	}
}

// outcome of a goal in one case.
type outcome struct {
	kase    string
	found   Spread
	reached bool
}

// outcomes are empty where it wasn't measured. A ratio reaches its bound by its
// median, an absolute value in every round.
func (g Goal) outcomes(s *Scenario) (out []outcome) {
	smaller := Metrics()[g.Metric].Smaller
	within := func(v float64) bool { return v <= g.Bound && smaller || v >= g.Bound && !smaller }
	if g.Against != "" {
		for _, r := range s.RatiosOf() {
			if r.Peer == g.Against && r.Metric == g.Metric && (g.Case == "" || g.Case == r.Case) {
				out = append(out, outcome{r.Case, r.Spread, within(r.Median)})
			}
		}
		return out
	}
	for _, r := range s.rows() {
		if v := s.values(r, g.Metric); r.peer == Subject && len(v) > 0 && (g.Case == "" || g.Case == r.kase) {
			sp := SpreadOf(v)
			out = append(out, outcome{r.kase, sp, within(sp.Min) && within(sp.Max)})
		}
	}
	return out
}

func goals(b *strings.Builder, list []shown) {
	t := newTable(true)
	t.AppendHeader(table.Row{"", "against", "goal", "rounds", "found, median (min–max)", "reached"})
	rows := 0
	for _, g := range Goals() {
		i := slices.IndexFunc(list, func(s shown) bool { return s.Name == g.Scenario })
		if i < 0 {
			continue
		}
		for _, o := range g.outcomes(list[i].Scenario) {
			if g.Against != "" && o.found.N < PublishedRounds {
				continue
			}
			what := list[i].Title
			if o.kase != "" {
				what += ", " + o.kase
			}
			m, sign, against, reached := Metrics()[g.Metric], "≥", "–", "**no**"
			if m.Smaller {
				sign = "≤"
			}
			if g.Against != "" {
				against = g.Against
			}
			if o.reached {
				reached = "yes"
			}
			digits := 2
			if g.Bound < 0.5 {
				digits = 3
			}
			t.AppendRow(table.Row{
				what + ": " + m.Title, against, sign + " " + number(g.Bound, digits), o.found.N,
				fmt.Sprintf("%s (%s–%s)", number(o.found.Median, digits), number(o.found.Min, digits), number(o.found.Max, digits)), reached,
			})
			rows++
		}
	}
	if rows > 0 {
		b.WriteString("## Goals\n\nRatios inside a round against a peer, or, against nobody, Lockstep's own figure.\n\n" + t.RenderMarkdown() + "\n\n")
	}
}
