package report

import (
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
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
	tuned := []string{mm2 + ", tuned", copier + ", tuned"}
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

// cells returns the figure's row, or nil if the scenario didn't measure it.
func (f figure) cells(s *Scenario) table.Row {
	values := s.values(row{Subject, f.kase}, f.metric)
	if len(values) == 0 {
		return nil
	}
	var ratios []string
	for _, r := range s.RatiosOf() {
		if r.Case == f.kase && r.Metric == f.metric && slices.Contains(f.against, r.Peer) {
			ratios = append(ratios, number(r.Median, 2)+" × "+r.Peer)
		}
	}
	m := Metrics()[f.metric]
	what := strings.TrimSuffix(s.Title+", "+f.kase, ", ")
	return table.Row{what, m.Title, number(SpreadOf(values).Median, m.Digits), strings.Join(ratios, "; "), len(values)}
}

// muchStolen is the share of the CPUs, in percent, from which a hypervisor's other guests are mentioned.
const muchStolen = 5

// summary returns the main figures on one screen. before is the page that it replaces.
func summary(list []shown, before string) string {
	t := newTable(true)
	t.AppendHeader(table.Row{"scenario", "measure", Subject, "compared", "rounds"})
	var used []*Run
	for _, f := range figures() {
		i := slices.IndexFunc(list, func(s shown) bool { return s.Name == f.scenario })
		if i < 0 {
			continue
		}
		if cells := f.cells(list[i].Scenario); cells != nil {
			t.AppendRow(cells)
			if !slices.Contains(used, list[i].run) {
				used = append(used, list[i].run)
			}
		}
	}
	var b strings.Builder
	b.WriteString(`# Benchmarks

These are medians. Brokers, clients and Lockstep shared one machine, so the ratios say more than the absolute figures.
"kgo copier" is a plain consumer and producer in Go, and "direct" is a client without a proxy. See also
[all tables and charts](benchmarks/details.md), [where Lockstep loses](benchmarks/details.md#where-lockstep-loses),
[how to measure](benchmarking.md) and [a model of large installations](scaling.md).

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
