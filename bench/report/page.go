package report

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
)

// Page writes the summary benchmarks.md into the folder docs, from one or several runs. It replaces the subfolder tables of the folder
// results with details.md and its charts.
// Of a scenario that several have, the newest run counts; of
// growth, the one that goes furthest; none on a busy machine in place of another.
func Page(docs, results string, runs []*Run) error {
	tables := filepath.Join(results, "tables")
	if err := os.RemoveAll(tables); err != nil {
		return fmt.Errorf("benchmarks page: %w", err)
	}
	text, err := page(runs, func(s *Scenario) (string, error) { return s.Draw(tables) })
	if err != nil {
		return err
	}
	if err := errors.Join(os.MkdirAll(docs, 0o755), os.MkdirAll(tables, 0o755)); err != nil {
		return fmt.Errorf("benchmarks page: %w", err)
	}
	if err := errors.Join(
		os.WriteFile(filepath.Join(docs, "benchmarks.md"), []byte(summary(newest(runs))), 0o644),
		os.WriteFile(filepath.Join(tables, "details.md"), []byte(text), 0o644),
	); err != nil {
		return fmt.Errorf("benchmarks page: %w", err)
	}
	return nil
}

// shown is a scenario and the run that it came from.
type shown struct {
	*Scenario
	run *Run
}

// replaces says whether a scenario of a newer run is shown in place of an older
// one's.
func (s shown) replaces(old shown) bool {
	switch some, had := len(s.Samples) > 0, len(old.Samples) > 0; {
	case some != had:
		return some
	case (s.run.Busy() == "") != (old.run.Busy() == ""):
		return s.run.Busy() == ""
	}
	return s.furthest() >= old.furthest()
}

func newest(runs []*Run) (list []shown) {
	runs = slices.Clone(runs)
	slices.SortStableFunc(runs, func(a, b *Run) int { return a.Started.Compare(b.Started) })
	for _, r := range runs {
		for _, s := range r.Scenarios {
			if len(s.Samples) == 0 && len(s.LeftOut) == 0 {
				continue
			}
			if i := slices.IndexFunc(list, func(x shown) bool { return x.Name == s.Name }); i >= 0 {
				if (shown{s, r}).replaces(list[i]) {
					list[i] = shown{s, r}
				}
				continue
			}
			list = append(list, shown{s, r})
		}
	}
	return list
}

func page(runs []*Run, chart func(*Scenario) (string, error)) (string, error) {
	if len(runs) == 0 {
		return "", errors.New("benchmarks page: no results; run make bench first")
	}
	list := newest(runs)
	var used []*Run
	for _, s := range list {
		if !slices.Contains(used, s.run) {
			used = append(used, s.run)
		}
	}
	var b strings.Builder
	b.WriteString(`# Benchmarks in detail

These are the tables behind the [summary](../../../docs/internals/benchmarks.md). They compare Lockstep with its **peers**, the programs
that people would use instead: MirrorMaker 2, a plain consumer and producer in Go ("kgo copier"), and HAProxy in front of a broker. Some
tables also show a **limit**, such as a relay that only passes bytes on, which no mirror could reach.

Everything ran on one machine, so the absolute figures say little about yours, and the ratios say more.
[Running the benchmarks](../../../docs/internals/benchmarking.md) describes the method.
` +
		"`make bench-docs`" + ` generates this page from the newest results in ` + "`bench/results/`" + `.

- In each round, Lockstep and its peers take turns with the same brokers and the same data. A ratio compares Lockstep with a peer in the same round,
  and is given only if there were at least five rounds. For CPU, memory and time, a ratio below 1 is good. For MB/s, a ratio above 1 is good.
- "1 / 2 / 3" is the minimum, the median and the maximum over the rounds. A single figure comes from one round, so take it as an order of magnitude.
- "noise" means that a figure is the difference of two measurements, and came out below zero. Such a round doesn't count for any ratio.
- CPU is the user and system time of the process, as the kernel reports it. GB and MB (10⁹ and 10⁶ bytes) count record values before
  compression, so that codecs can be compared.
- In the charts, grey bars are limits. The charts of growth have logarithmic axes, and a line that rises less steeply
  than the dashed one grows less than linearly.

`)
	for _, r := range used {
		if note := r.warning(); note != "" {
			b.WriteString("**" + note + "**\n\n")
		}
	}
	headline(&b, list)
	losses(&b, list)
	for _, s := range list {
		if err := section(&b, s, len(used) > 1, chart); err != nil {
			return "", err
		}
	}
	b.WriteString("## How it was measured\n\n")
	for _, r := range used {
		r.describe(&b)
	}
	return b.String(), nil
}

func (r *Run) warning() string {
	var w []string
	if why := r.Busy(); why != "" {
		w = append(w, fmt.Sprintf("the machine was busy before the run began (%s)", why))
	}
	if r.Scale != 1 {
		w = append(w, fmt.Sprintf("amounts were scaled by %g", r.Scale))
	}
	if len(w) == 0 {
		return ""
	}
	return fmt.Sprintf("Run %q: %s. Take its figures for a check that the bench works, not for a measurement.",
		r.Mode, strings.Join(w, "; "))
}

// headline has the ratios that the scenarios stand for.
func headline(b *strings.Builder, list []shown) {
	t := newTable(true)
	t.AppendHeader(table.Row{"", "Lockstep against", "rounds", "ratio, median (min–max)", "better is"})
	rows := 0
	for _, s := range list {
		for _, r := range s.published() {
			m := Metrics()[r.Metric]
			what := s.Title
			if r.Case != "" {
				what += ", " + r.Case
			}
			better := "above 1"
			if m.Smaller {
				better = "below 1"
			}
			if r.Limit {
				better = "(a limit)"
			}
			t.AppendRow(table.Row{
				what + ": " + m.Title, r.Peer, r.N,
				fmt.Sprintf("**%s** (%s–%s)", number(r.Median, 2), number(r.Min, 2), number(r.Max, 2)), better,
			})
			rows++
		}
	}
	if rows > 0 {
		b.WriteString("## Ratios\n\nWhat is marked as a limit is no rival: a bare relay doesn't speak Kafka, " +
			"a direct produce reads no source, a consumer on the source waits for no mirror.\n\n" + t.RenderMarkdown() + "\n\n")
	}
}

func losses(b *strings.Builder, list []shown) {
	b.WriteString("## Where Lockstep loses\n\n")
	var always, mostly, faster []string
	for _, s := range list {
		for _, r := range s.published() {
			what := s.Title
			if r.Case != "" {
				what += ", " + r.Case
			}
			what = fmt.Sprintf("%s: %s is %s times that of %s", what, Metrics()[r.Metric].Title, number(r.Median, 2), r.Peer)
			switch {
			case r.Loses():
				always = append(always, what+".")
			case r.MostlyLoses():
				mostly = append(mostly, fmt.Sprintf("%s (%s–%s).", what, number(r.Min, 2), number(r.Max, 2)))
			}
		}
		for _, g := range s.Superlinear() {
			faster = append(faster, s.Title+". "+s.growthLine(g))
		}
	}
	lines(b, "In every round, by more than a twentieth:", always)
	lines(b, "In the median, but not in every round:", mostly)
	lines(b, "What grows faster than linear, beyond noise:", faster)
	if len(always)+len(mostly)+len(faster) == 0 {
		b.WriteString("- Nothing in these runs.\n\n")
	}
}

// lines is a list with a title; without lines it is nothing.
func lines(b *strings.Builder, title string, list []string) {
	if len(list) > 0 {
		b.WriteString(title + "\n\n- " + strings.Join(list, "\n- ") + "\n\n")
	}
}

func section(b *strings.Builder, s shown, several bool, chart func(*Scenario) (string, error)) error {
	fmt.Fprintf(b, "## %s\n\n%s\n\n", s.Title, s.About)
	if several {
		fmt.Fprintf(b, "From the run %q, at %s.\n\n", s.run.Mode, s.run.Versions[Subject])
	}
	file, err := chart(s.Scenario)
	if err != nil {
		return err
	}
	if file != "" {
		fmt.Fprintf(b, "![%s](%s)\n\n", s.Title, file)
	}
	if len(s.Samples) > 0 {
		b.WriteString(s.table(true).RenderMarkdown() + "\n\n")
	}
	for _, g := range s.Superlinear() {
		b.WriteString(s.growthLine(g) + "\n\n")
	}
	if l := s.shortLine(); l != "" {
		b.WriteString(l + "\n\n")
	}
	for _, l := range s.LeftOut {
		fmt.Fprintf(b, "Left out: %s.\n\n", strings.TrimSuffix(oneLine(l), "."))
	}
	return nil
}

func oneLine(s string) string {
	first, _, _ := strings.Cut(s, "\n")
	return first
}

func (r *Run) describe(b *strings.Builder) {
	loads := r.loads()
	fmt.Fprintf(b, "Run %q, %s, %s:\n\n", r.Mode, r.Started.UTC().Format("2006-01-02 15:04 MST"),
		(time.Duration(r.Seconds) * time.Second).String())
	fmt.Fprintf(b, "- Machine: %d × %s, %s GB of memory, Linux %s, %s. Everything is on it, over loopback.\n",
		r.Machine.CPUs, r.Machine.Processor, number(float64(r.Machine.Memory)/1e9, 0), r.Machine.Kernel, r.Machine.Go)
	fmt.Fprintf(b, "- Load average of the last minute: %s before the start; before single measurements %s to %s (with what ran before them).\n",
		number(r.LoadStart, 2), number(loads.Min, 1), number(loads.Max, 1))
	if r.InUse != nil {
		fmt.Fprintf(b, "- CPUs: %s %% in use by others before the start; at most %s %% stolen by other virtual machines during a measurement.\n",
			number(*r.InUse, 1), number(r.stolen().Max, 1))
	}
	for _, k := range slices.Sorted(maps.Keys(r.Versions)) {
		fmt.Fprintf(b, "- %s: %s.\n", k, r.Versions[k])
	}
	for _, k := range slices.Sorted(maps.Keys(r.Settings)) {
		fmt.Fprintf(b, "- %s: %s.\n", k, r.Settings[k])
	}
	for _, l := range r.LeftOut {
		fmt.Fprintf(b, "- Left out: %s.\n", strings.TrimSuffix(oneLine(l), "."))
	}
	b.WriteString("\n")
}
