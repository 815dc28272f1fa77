// Command bench measures Lockstep beside what people would use instead, on
// real brokers, in interleaved rounds with the same brokers and data. The
// ratios inside a round are what counts.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/link"
	"github.com/lockstep-kafka/lockstep/bench/report"
	"github.com/lockstep-kafka/lockstep/bench/scenario"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

type settings struct {
	mode     scenario.Mode
	scale    float64
	rounds   int
	only     *regexp.Regexp
	budget   time.Duration
	profile  bool
	acks     string
	results  string
	docs     string
	upstream string
	others   []scenario.Other
	builds   []scenario.Other
	base     string // a commit that is built and added to builds
	peers    *regexp.Regexp
	broken   bool // the run ended before its end

	givenBudget string // as the user wrote it; empty: the mode's own
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal ends the bench at once
	if err := run(ctx, os.Args[1:], os.Getenv); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string, env func(string) string) error {
	s, onlyDocs, err := parse(args, env)
	if err != nil {
		return err
	}
	if onlyDocs {
		return writeDocs(s)
	}
	if s.mode == scenario.Distance && !link.Isolated() {
		return runIsolated(ctx, args)
	}
	if s.base != "" {
		dir, remove, err := testkafka.Scratch("lockstep-bench-base")
		if err != nil {
			return err
		}
		defer remove()
		program, err := buildCommit(ctx, s.base, dir)
		if err != nil {
			return err
		}
		s.builds = append(s.builds, scenario.Other{Name: s.base, Addr: program})
	}
	return measureAll(ctx, s)
}

// parse reads flags; their defaults come from the environment, as make gives
// it.
func parse(args []string, env func(string) string) (s settings, onlyDocs bool, err error) {
	or := func(key, otherwise string) string {
		if v := env(key); v != "" {
			return v
		}
		return otherwise
	}
	f := flag.NewFlagSet("bench", flag.ContinueOnError)
	mode := f.String("mode", or("BENCH", "core"),
		"how much: quick, core, full, growth, proxy, switch, sizes, distance, zero-loss, logins or gate (BENCH)")
	scale := f.String("scale", or("BENCH_SCALE", "1"),
		"factor for amounts of data and counts; below 1 only to try the bench itself (BENCH_SCALE)")
	rounds := f.String("rounds", or("BENCH_ROUNDS", "0"), "rounds of each scenario; 0: its own number (BENCH_ROUNDS)")
	only := f.String("only", or("BENCH_ONLY", ""), "regular expression: only scenarios whose name has it (BENCH_ONLY)")
	peers := f.String("peers", or("BENCH_PEERS", ""), "regular expression: only peers whose name has it (BENCH_PEERS)")
	builds := f.String("against", or("BENCH_AGAINST", ""), "other builds of Lockstep to compare with, name=path,… (BENCH_AGAINST)")
	others := f.String("proxies", or("BENCH_PROXY_ADDR", ""),
		"further proxies to compare with, name=host:port,…; they must lead to -upstream (BENCH_PROXY_ADDR)")
	f.StringVar(&s.upstream, "upstream", or("BENCH_PROXY_UPSTREAM", ""),
		"host:port where the destination broker also listens, for those proxies (BENCH_PROXY_UPSTREAM)")
	f.StringVar(&s.base, "base", or("BENCH_BASE", ""), "a commit or tag that is built, and takes part like those of -against (BENCH_BASE)")
	f.StringVar(&s.acks, "acks", or("BENCH_ACKS", "all"), "how Lockstep writes: all or leader (BENCH_ACKS)")
	f.BoolVar(&s.profile, "profile", or("PROFILE", "0") != "0", "CPU profiles of Lockstep and flame graphs, beside the results (PROFILE=1)")
	f.StringVar(&s.results, "results", filepath.Join("bench", "results"), "folder for results")
	f.StringVar(&s.docs, "docs", "", "folder for benchmarks.md; its tables and charts are written below -results; empty: no pages")
	f.BoolVar(&onlyDocs, "only-docs", false, "measure nothing, write -docs")
	f.StringVar(&s.givenBudget, "budget", or("BENCH_BUDGET", ""), "time for all; default: quick 5m, core 45m, others none (BENCH_BUDGET)")
	if err := f.Parse(args); err != nil {
		return s, false, err
	}
	s.budget, err = time.ParseDuration(cmp.Or(s.givenBudget, "0"))
	if err != nil || s.budget < 0 {
		return s, false, fmt.Errorf("budget %q: want a time such as 45m", s.givenBudget)
	}
	s.mode = scenario.Mode(*mode)
	switch {
	case s.mode == scenario.Quick:
		s.budget = orTime(s.budget, 5*time.Minute)
	case s.mode == scenario.Core:
		s.budget = orTime(s.budget, 45*time.Minute)
	case s.mode == scenario.Gate, slices.Contains(scenario.PublishedModes(), s.mode):
		s.budget = orTime(s.budget, 24*time.Hour)
	default:
		return s, false, fmt.Errorf("mode %q: want quick, core, full, growth, proxy, switch, sizes, distance, zero-loss, logins or gate",
			*mode)
	}
	s.scale, err = strconv.ParseFloat(*scale, 64)
	if err != nil || s.scale <= 0 {
		return s, false, fmt.Errorf("scale %q: want a number above 0", *scale)
	}
	s.rounds, err = strconv.Atoi(*rounds)
	if err != nil || s.rounds < 0 {
		return s, false, fmt.Errorf("rounds %q: want a whole number", *rounds)
	}
	s.only, err = regexp.Compile(*only)
	if err != nil {
		return s, false, fmt.Errorf("only: %w", err)
	}
	s.peers, err = regexp.Compile(*peers)
	if err != nil {
		return s, false, fmt.Errorf("peers: %w", err)
	}
	s.builds, err = parseBuilds(*builds)
	if err != nil {
		return s, false, err
	}
	if s.mode == scenario.Gate && s.base == "" && len(s.builds) == 0 {
		return s, false, errors.New("the gate needs a commit to compare with: run make bench-gate BASE=HEAD~1")
	}
	if s.acks != "all" && s.acks != "leader" {
		return s, false, fmt.Errorf("acks %q: want all or leader", s.acks)
	}
	s.others, err = parseOthers(*others)
	if err != nil {
		return s, false, err
	}
	if len(s.others) > 0 && s.upstream == "" {
		return s, false, errors.New("proxies are given, but not where they lead: set BENCH_PROXY_UPSTREAM to a free host:port, " +
			"and let each proxy's upstream (bootstrap) be that address; the bench's broker will listen there")
	}
	return s, onlyDocs, nil
}

func orTime(d, otherwise time.Duration) time.Duration {
	if d > 0 {
		return d
	}
	return otherwise
}

func parseBuilds(list string) (out []scenario.Other, err error) {
	for _, item := range strings.FieldsFunc(list, func(r rune) bool { return r == ',' }) {
		name, path, ok := strings.Cut(item, "=")
		if !ok || name == "" {
			return nil, fmt.Errorf("build %q: want name=path of a built lockstep", item)
		}
		path, err = filepath.Abs(path)
		if err != nil {
			return nil, fmt.Errorf("build %q: %w", item, err)
		}
		out = append(out, scenario.Other{Name: name, Addr: path})
	}
	return out, nil
}

func parseOthers(list string) (out []scenario.Other, err error) {
	for _, item := range strings.FieldsFunc(list, func(r rune) bool { return r == ',' || r == ' ' }) {
		name, addr, ok := strings.Cut(item, "=")
		if !ok {
			name, addr = item, item
		}
		if !strings.Contains(addr, ":") || name == "" {
			return nil, fmt.Errorf("proxy %q: want name=host:port", item)
		}
		out = append(out, scenario.Other{Name: name, Addr: addr})
	}
	return out, nil
}

// writeDocs makes the pages from the results of all modes that are there; those
// of a quick run only when there is nothing better.
func writeDocs(s settings) error {
	if s.docs == "" {
		s.docs = "docs/internals"
	}
	runs, err := report.Published(s.results, scenario.PublishedModes()...)
	if err == nil && len(runs) == 0 {
		runs, err = report.Published(s.results, scenario.Quick)
	}
	if err != nil {
		return err
	}
	return report.Page(s.docs, s.results, runs)
}

// partial reports whether a run's results can't replace the published ones of its scenarios.
func (s settings) partial() bool {
	switch {
	case s.broken:
		return true // The run ended early.
	case selects(s.peers):
		return true
	case len(s.builds) > 0:
		return true // Other builds of Lockstep took part.
	case selects(s.only):
		// Selected scenarios are mostly a trial. They count only if they ran as in a whole run, and the pages were asked for.
		return s.docs == "" || s.rounds > 0 || s.scale != 1
	}
	return false
}

func selects(names *regexp.Regexp) bool { return names != nil && names.String() != "" }
