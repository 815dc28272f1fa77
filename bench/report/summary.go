package report

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// byTests is the heading of the summary's last section. Its figures come from
// end-to-end tests, not from the bench, so writing the page keeps that section.
const byTests = "\n## Measured by tests\n"

// figure selects one row of the summary.
type figure struct {
	scenario, kase, metric string
	against                []string
}

func figures() []figure {
	const mm2, copier = "MirrorMaker 2", "kgo copier"
	tuned := []string{mm2 + ", tuned", copier, copier + ", tuned"} // either copier may be the faster one
	return []figure{
		{"catchup", "", "mb_s", tuned},
		{"catchup", "", "cpu_s_gb", tuned},
		{"catchup", "", "rss_mb", nil},
		{"catchup-lz4", "", "mb_s", tuned},
		{"catchup-lz4", "", "cpu_s_gb", tuned},
		{"catchup-busy", "", "mb_s", []string{copier}},
		{"catchup-500", "", "seconds", []string{copier}},
		{"latency", "1000 records/s", "p50_ms", []string{mm2, copier}},
		{"latency", "1000 records/s", "p99_ms", []string{mm2, copier}},
		{"transactions", "", "p99_ms", []string{copier}},
		{"transactions", "", "cpu_pct", []string{copier}},
		{"groups", "100 commits/s", "p99_ms", nil},
		{"idle", "", "cpu_pct", nil},
		{"wan", "1 partition", "mb_s", []string{copier}},
		{"wan", "100 partitions", "mb_s", []string{copier}},
		{"consume", "", "mb_s", []string{"HAProxy", "direct"}},
		{"proxy", "", "produce_mb_s", []string{"front before a switch", "HAProxy", "direct"}},
		{"proxy", "", "produce_cpu_s_gb", []string{"front before a switch", "HAProxy"}},
		{"proxy", "", "consume_cpu_s_gb", []string{"front before a switch", "HAProxy"}},
		{"interruption", "SIGTERM", "seconds", nil},
		{"interruption", "kill -9", "seconds", nil},
		{"failover", "planned", "unwritable_s", nil},
		{"failover", "source lost", "unwritable_s", nil},
		{"switch", "", "client_p50_s", nil},
		{"switch", "", "producer_p50_s", []string{"close_at_switch", mm2 + ", by hand"}},
		{"switch", "", "consumer_p50_s", []string{"close_at_switch", mm2 + ", by hand"}},
		{"switch-1000", "", "fenced_p50_s", nil},
		{"switch-1000", "", "api_errors", nil},
		{"switch-1000", "", "producer_p50_s", nil},
		{"switch-1000", "", "consumer_p50_s", nil},
		{"stop", "", "stop_s", nil},
	}
}

// cells returns the figure's row, or nil if the scenario didn't measure it. A ratio that rests on fewer rounds than
// Lockstep's own figure says so.
func (f figure) cells(s shown) table.Row {
	values := s.values(row{Subject, f.kase}, f.metric)
	if len(values) == 0 {
		return nil
	}
	var ratios []string
	for _, r := range s.RatiosOf() {
		if r.Case == f.kase && r.Metric == f.metric && slices.Contains(f.against, r.Peer) {
			text := number(r.Median, 2) + " × " + r.Peer
			if r.N != len(values) {
				text += " (" + plural.Of(r.N, "round") + ")"
			}
			ratios = append(ratios, text)
		}
	}
	m := Metrics()[f.metric]
	what := strings.TrimSuffix(s.Title+", "+f.kase, ", ")
	return table.Row{what, m.Title, number(SpreadOf(values).Median, m.Digits), strings.Join(ratios, "; "), len(values), s.run.commit()}
}

// outdated returns a paragraph that warns of runs from before the last large change to the measured code, or "".
func outdated(runs []*Run) string {
	changed := time.Date(2026, time.December, 26, 12, 0, 0, 0, time.UTC)
	var old []string
	for _, r := range runs {
		if r.Started.Before(changed) {
			old = append(old, r.commit())
		}
	}
	if len(old) == 0 {
		return ""
	}
	return "**The runs at these commits predate today's code: " + strings.Join(old, ", ") + ".**\n" +
		"The pipeline, the failover and the switch have changed since, and have not been measured again.\n\n"
}

// muchStolen is the share of the CPUs, in percent, from which a hypervisor's other guests are mentioned.
const muchStolen = 5

// summary returns the main figures on one screen. before is the page that it replaces.
func summary(list []shown, before string) string {
	t := newTable(true)
	t.AppendHeader(table.Row{"scenario", "measure", Subject, "compared", "rounds", "commit"})
	var used []*Run
	for _, f := range figures() {
		i := slices.IndexFunc(list, func(s shown) bool { return s.Name == f.scenario })
		if i < 0 {
			continue
		}
		if cells := f.cells(list[i]); cells != nil {
			t.AppendRow(cells)
			if !slices.Contains(used, list[i].run) {
				used = append(used, list[i].run)
			}
		}
	}
	var b strings.Builder
	b.WriteString(`# Benchmarks

` + outdated(used) + `These are medians over the rounds. A figure of one round has no spread, so take it for an order of magnitude.
Brokers, clients and Lockstep shared one machine, so the ratios say more than the absolute figures.
"kgo copier" is a plain consumer and producer in Go, and "direct" is a client without a proxy. See also
[all tables and charts](benchmarks/details.md), [where Lockstep loses](benchmarks/details.md#where-lockstep-loses),
[how to measure](benchmarking.md) and [what limits a large installation](scaling.md).

` + t.RenderMarkdown() + "\n\n")
	for _, r := range used {
		fmt.Fprintf(&b, "- `%s` on %s, Lockstep at %s: %d × %s, %s GB, loopback.\n", r.Command(), r.Started.UTC().Format("2006-01-02"),
			r.Versions[Subject], r.Machine.CPUs, r.Machine.Processor, number(float64(r.Machine.Memory)/1e9, 0))
		if most := r.stolen().Max; most >= muchStolen {
			fmt.Fprintf(&b, "  Other virtual machines took up to %s %% of the CPUs during a measurement.\n", number(most, 0))
		}
		if note := r.warning(); note != "" {
			b.WriteString("  **" + note + "**\n")
		}
	}
	b.WriteString("\n`make bench-docs` generates this page, down to here, from `bench/results/`.\n")
	if _, kept, ok := strings.Cut(before, byTests); ok {
		b.WriteString(byTests + kept)
	}
	return b.String()
}

// Command returns the command that repeats the run.
func (r *Run) Command() string {
	budget := ""
	if r.Budget != "" {
		budget = "BENCH_BUDGET=" + r.Budget + " "
	}
	switch r.Mode {
	case "core":
		return budget + "make bench"
	case "quick":
		return budget + "BENCH=quick make bench"
	}
	return budget + "make bench-" + r.Mode
}

func (r *Run) commit() string { return strings.TrimPrefix(r.Versions[Subject], "commit ") }
