package report

import (
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
)

// figure selects one row of the summary.
type figure struct{ scenario, kase, metric string }

func figures() []figure {
	const steady = "1000 records/s"
	return []figure{
		{"usual", "12 partitions", "mb_s"},
		{"usual", "12 partitions", "cpu_s_gb"},
		{"usual", "12 partitions", "startup_s"},
		{"usual", "12 partitions", "restart_s"},
		{"catchup", "", "mb_s"},
		{"catchup", "", "cpu_s_gb"},
		{"catchup", "", "source_cpu_s_gb"},
		{"catchup", "", "rss_mb"},
		{"catchup-lz4", "", "mb_s"},
		{"catchup-lz4", "", "cpu_s_gb"},
		{"near", "1 partition", "mb_s"},
		{"wan-stock", "1 partition", "mb_s"},
		{"wan-stock", "100 partitions", "mb_s"},
		{"wan-stock", "100 partitions", "startup_s"},
		{"wan-tls", "1 partition", "mb_s"},
		{"wan-tls", "100 partitions", "mb_s"},
		{"wan-tuned", "1 partition", "mb_s"},
		{"wan-tuned", "100 partitions", "mb_s"},
		{"wan-lossy", "1 partition", "mb_s"},
		{"wan-lossy", "100 partitions", "mb_s"},
		{"wan-client", "100 partitions", "ack_p99_ms"},
		{"wan-client", "100 partitions", "mb_s"},
		{"wan-limited", "100 partitions", "ack_p99_ms"},
		{"shapes", "single records", "records_s"},
		{"shapes", "a compacted log with holes", "records_s"},
		{"far-destination", "single records", "records_s"},
		{"latency", steady, "p50_ms"},
		{"latency", steady, "p99_ms"},
		{"latency", steady, "cpu_pct"},
		{"idle", "", "cpu_pct"},
		{"idle", "", "source_cpu_pct"},
		{"idle", "", "rss_mb"},
		{"consume", "", "mb_s"},
		{"consume", "", "cpu_s_gb"},
		{"logins", LargeBatches, "produce_mb_s"},
		{"logins", LargeBatches, "consume_mb_s"},
		{"logins-crowd", CrowdWithSCRAM, "served_s"},
		{"logins-crowd", CrowdWithSCRAM, "front_max_ms"},
		{"logins-crowd", CrowdWithSCRAM, "broker_max_ms"},
		{"logins-crowd", EndpointHangs, "front_max_ms"},
		{"logins-crowd", EndpointHangs, "broker_max_ms"},
		{"writes", "", "seconds"},
		{"switch", "", "fenced_p50_s"},
		{"switch", "", "client_p50_s"},
		{"switch", "", "producer_p50_s"},
		{"switch", "", "consumer_p50_s"},
		{"switch-1000", "", "fenced_p50_s"},
		{"switch-1000", "", "producer_p50_s"},
		{"switch-1000", "", "consumer_p50_s"},
		{"switch-10000", "", "fenced_p50_s"},
		{"switch-50000", "", "fenced_p50_s"},
		{ZeroLossScenario(20), ProducersCase(1), "ack_p99_ms"},
		{ZeroLossScenario(20), ProducersCase(1), "produce_mb_s"},
		{ZeroLossScenario(20), ProducersCase(ManyProducers), "ack_p99_ms"},
		{FaultsScenario, InstanceKilled, "gap_s"},
		{FaultsScenario, CoordinatorDies, "added_gap_s"},
	}
}

// TunedMirrorMaker is the peer that most readers know, so the summary names it even where another does better.
const TunedMirrorMaker = "MirrorMaker 2, tuned"

func (r Ratio) String() string {
	return fmt.Sprintf("%s (%s–%s) × %s", number(r.Median, 2), number(r.Min, 2), number(r.Max, 2), r.Peer)
}

// cells returns the figure's row, or nil if the scenario didn't measure it.
func (f figure) cells(s shown) table.Row {
	values := s.values(row{Subject, f.kase}, f.metric)
	if len(values) == 0 {
		return nil
	}
	ratio := ""
	best, ok := s.againstBest(f.kase, f.metric)
	if ok {
		ratio = best.String()
	}
	if r, ok := s.againstPeer(TunedMirrorMaker, f.kase, f.metric); ok && r != best {
		ratio += "; " + r.String()
	}
	m := Metrics()[f.metric]
	what := strings.TrimSuffix(s.Title+", "+f.kase, ", ")
	return table.Row{what, m.Title, figureText(SpreadOf(values).Median, m.Digits), ratio, len(values), s.run.commit()}
}

// againstPeer returns the published ratio with one peer.
func (s *Scenario) againstPeer(peer, kase, metric string) (Ratio, bool) {
	for _, r := range s.published() {
		if r.Peer == peer && r.Case == kase && r.Metric == metric {
			return r, true
		}
	}
	return Ratio{}, false
}

// muchStolen is the share of the CPUs, in percent, from which a hypervisor's other guests are mentioned.
const muchStolen = 5

// summary returns the main figures on one screen.
func summary(list []shown) string {
	t := newTable(true)
	t.AppendHeader(table.Row{"scenario", "measure", Subject, "against the best peer", "rounds", "commit"})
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
	for _, s := range list {
		rows := s.hops()
		t.AppendRows(rows)
		if len(rows) > 0 && !slices.Contains(used, s.run) {
			used = append(used, s.run)
		}
	}
	var b strings.Builder
	b.WriteString(`# Benchmarks

Each ratio compares Lockstep with the other program that did best in that measure. The ratio is the median of at least five rounds.
The lowest and the highest round follow in parentheses.
If a tuned MirrorMaker 2 took part, the ratio against it is given too.
Brokers, clients and Lockstep shared one machine, so the ratios say more than the absolute figures.
"kgo copier" is a plain consumer and producer in Go. See also
[all tables and charts](../../bench/results/tables/details.md),
[where Lockstep loses](../../bench/results/tables/details.md#where-lockstep-loses),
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
	b.WriteString("\n`make bench-docs` generates this page from `bench/results/`.\n")
	return b.String()
}

// Command returns the command that repeats the run.
func (r *Run) Command() string {
	variables := ""
	if r.Budget != "" {
		variables = "BENCH_BUDGET=" + r.Budget + " "
	}
	if r.Only != "" {
		variables += "BENCH_ONLY='" + r.Only + "' "
	}
	switch r.Mode {
	case "core":
		return variables + "make bench"
	case "quick":
		return variables + "BENCH=quick make bench"
	}
	return variables + "make bench-" + r.Mode
}

func (r *Run) commit() string { return strings.TrimPrefix(r.Versions[Subject], "commit ") }
