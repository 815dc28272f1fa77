package report

import (
	"fmt"
	"io"
	"math"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
)

// GateRounds is the least number of rounds for a verdict. Of two equal builds, one loses all of them by chance in one
// of 64 runs, and far more rarely by the margins below.
const GateRounds = 6

// A figure has changed if it differs by eachRound in every round, and by inMedian and its [noise] in the median.
const (
	eachRound = 1.05
	inMedian  = 1.10
)

const (
	worse     = "WORSE"
	undecided = "TOO FEW ROUNDS"
)

// Gate prints how this tree compares with another build. It returns an error if a figure is worse beyond noise, or if
// it was not measured often enough to tell.
func (r *Run) Gate(w io.Writer, build string) error {
	other, t := Subject+" "+build, newTable(false)
	t.AppendHeader(table.Row{"", build, "this tree", "ratio, median (min–max)", "rounds", ""})
	var failed []string
	for _, s := range r.Scenarios {
		for _, x := range s.against(other) {
			m := Metrics()[x.Metric]
			what := strings.TrimSuffix(s.Title+", "+x.Case, ", ") + ": " + m.Title
			before, now := SpreadOf(s.values(row{other, x.Case}, x.Metric)).Median, SpreadOf(s.values(row{Subject, x.Case}, x.Metric)).Median
			v := x.verdict(math.Abs(now - before))
			cells := table.Row{
				what, number(before, m.Digits), number(now, m.Digits), fmt.Sprintf("%.2f (%.2f–%.2f)", x.Median, x.Min, x.Max), x.N, v,
			}
			if x.N == 0 {
				cells = table.Row{what, "–", "–", "–", 0, v}
			}
			t.AppendRow(cells)
			if v == worse || v == undecided {
				failed = append(failed, what+": "+strings.ToLower(v))
			}
		}
	}
	fmt.Fprintf(w, "\n%s\n", t.Render())
	if len(failed) > 0 {
		return fmt.Errorf("this tree does not pass against %s:\n  %s", build, strings.Join(failed, "\n  "))
	}
	fmt.Fprintf(w, "Nothing is worse than at %s beyond noise.\n", build)
	return nil
}

// against returns the scenario's ratios against a peer, and that of memory. A metric that no round could compare has
// a ratio without rounds.
func (s *Scenario) against(peer string) []Ratio {
	all := *s
	if slices.Contains(s.Metrics, "rss_mb") && !slices.Contains(s.Ratios, "rss_mb") {
		all.Ratios = append(slices.Clone(s.Ratios), "rss_mb")
	}
	out := slices.DeleteFunc(all.RatiosOf(), func(x Ratio) bool { return x.Peer != peer })
	for _, m := range all.Ratios {
		if !slices.ContainsFunc(out, func(x Ratio) bool { return x.Metric == m }) {
			out = append(out, Ratio{Metric: m})
		}
	}
	return out
}

// verdict judges a ratio of two figures whose medians lie so far apart.
func (r Ratio) verdict(apart float64) string {
	rose := r.Min > eachRound && r.Median > inMedian
	fell := r.Max < 1/eachRound && r.Median < 1/inMedian
	switch {
	case r.N < GateRounds:
		return undecided
	case !rose && !fell:
		return "within noise" // The ratio is too near to 1 in some round or in the median, or the rounds disagree on its direction.
	case apart <= noise(r.Metric):
		return "within noise" // The ratio has changed, but the figures themselves differ too little to count.
	case rose == Metrics()[r.Metric].Smaller:
		return worse
	}
	return "better"
}
