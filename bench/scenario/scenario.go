// Package scenario holds the questions that the bench asks, each in a file.
package scenario

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/bench/lab"
	"github.com/lockstep-kafka/lockstep/bench/report"
)

// Mode is how much is measured.
type Mode string

// Modes.
const (
	Quick Mode = "quick" // at most 5 minutes
	Core  Mode = "core"  // at most 45
	Full  Mode = "full"  // hours
	Proxy Mode = "proxy" // the proxy alone, beside other proxies
	// Growth is how time and memory go with size: 5 minutes on 2 cores.
	Growth Mode = "growth"
	// Gate compares this tree with other builds of Lockstep, and with nothing else.
	Gate Mode = "gate"
	// Switch moves running clients between two clusters a hundred times.
	Switch Mode = "switch"
	// Sizes switches installations of many partitions and of many waves.
	Sizes Mode = "sizes"
	// Distance copies over a link that delays packets. It runs in a network namespace of its own, so Full leaves it out.
	Distance Mode = "distance"
	// ZeroLoss is what a producer pays for that key, beside a stretched cluster.
	ZeroLoss Mode = "zero-loss"
	// Logins compares swapped logins with those that pass, in throughput and in a crowd.
	Logins Mode = "logins"
)

// PublishedModes are the modes whose results make up the pages.
func PublishedModes() []Mode {
	return []Mode{Full, Core, Proxy, Growth, Switch, Sizes, Distance, ZeroLoss, Logins}
}

// Scenario is a question that is answered in rounds.
type Scenario struct {
	report.Scenario
	Rounds  int
	Prepare func(ctx context.Context) error // once, before the first round; may be nil
	Runs    []Run
	Derive  func(round []report.Sample) // adds what follows from the samples of a round; may be nil
	Finish  func()                      // once, behind the last; may be nil
}

// Run is one peer's turn in a round. Several samples: one for each case.
type Run struct {
	Peer  string
	Warms bool // takes part in a round before the first, -1, which doesn't count: the brokers' compilers find out what to do
	Do    func(ctx context.Context, round int) ([]report.Sample, error)
}

// FirstRound is -1 for a scenario that is to be warmed up, else 0.
func (s *Scenario) FirstRound() int {
	if slices.ContainsFunc(s.Runs, func(r Run) bool { return r.Warms }) {
		return -1
	}
	return 0
}

// Order is who takes part in a round, and in which order: each round another
// begins, and every second one goes backwards.
func (s *Scenario) Order(round int) []Run {
	if round < 0 {
		return slices.DeleteFunc(slices.Clone(s.Runs), func(r Run) bool { return !r.Warms })
	}
	runs := slices.Clone(s.Runs)
	if len(runs) == 0 {
		return nil
	}
	first := round % len(runs)
	if round%2 == 1 {
		runs = append(runs[first+1:], s.Runs[:first+1]...)
		slices.Reverse(runs)
		return runs
	}
	return append(runs[first:], s.Runs[:first]...)
}

// Options of a run that scenarios look at.
type Options struct {
	Mode   Mode
	Rounds int            // 0: each scenario's own
	Others []Other        // Kafka-aware proxies that somebody else runs
	Builds []Other        // other builds of Lockstep to compare with; Addr is the program's path
	Peers  *regexp.Regexp // only these; nil: all
	// OneWay says that one of the Builds is too old for the key clusters. Where they take part, all then get the older form,
	// or the forms would be compared instead of the builds.
	OneWay bool
}

// Other is such a proxy.
type Other struct{ Name, Addr string }

// All are the scenarios of a mode, in the order in which they run.
func All(l *lab.Lab, o Options) []*Scenario {
	var out []*Scenario
	switch o.Mode {
	case Proxy:
		out = []*Scenario{proxyScenario(l, o)}
	case Growth:
		out = growth(l, o)
	case Switch:
		out = switches(l)
	case Sizes:
		out = sizes(l)
	case Distance:
		out = crossings(l, o)
	case ZeroLoss:
		out = zeroLoss(l, o)
	case Logins:
		out = []*Scenario{logins(l), loginCrowd(l)}
	case Gate:
		out = gate(l, o)
	case Quick:
		out = []*Scenario{catchUp(l, o, ordinary()), latency(l, o), consume(l, o)}
	case Core:
		out = []*Scenario{
			catchUp(l, o, ordinary()), catchUp(l, o, lz4()), latency(l, o), consume(l, o), sparseWrites(l, o), near(l, o), usual(l, o),
			idlePartitions(l, o),
		}
	case Full:
		for _, k := range []kind{ordinary(), lz4(), small(), smallLZ4(), large(), holes(), many(), busy()} {
			out = append(out, catchUp(l, o, k))
		}
		out = append(out, latency(l, o), consume(l, o), proxyScenario(l, o),
			sparseWrites(l, o), near(l, o), usual(l, o), interruption(l, o), stopMany(l, o))
		out = append(out, transactions(l, o), failover(l, o), groupLag(l, o), idlePartitions(l, o), logins(l), loginCrowd(l))
		out = slices.Concat(out, switches(l), sizes(l), growth(l, o))
		out = append(out, zeroLoss(l, o)...) // last, because their cluster runs until the end
	}
	for _, s := range out {
		if o.Rounds > 0 {
			s.Rounds = o.Rounds
		}
		s.addBuilds(l, o.Builds)
		if o.Peers != nil {
			s.Runs = slices.DeleteFunc(s.Runs, func(r Run) bool { return !o.Peers.MatchString(r.Peer) })
		}
	}
	return out
}

func gate(l *lab.Lab, o Options) []*Scenario {
	out := []*Scenario{
		catchUp(l, o, ordinary()), catchUp(l, o, lz4()), catchUp(l, o, small()), catchUp(l, o, many()), catchUp(l, o, busy()),
		latency(l, o), transactions(l, o), failover(l, o), stopMany(l, o),
	}
	for _, s := range out {
		s.Rounds = report.GateRounds
		s.Runs = slices.DeleteFunc(s.Runs, func(r Run) bool { return r.Peer != report.Subject })
	}
	return out
}

// addBuilds gives other builds of Lockstep the same turns as this one, in the scenarios whose turns start the lab's build. A scenario
// that keeps one instance for all turns would compare that instance with itself.
func (s *Scenario) addBuilds(l *lab.Lab, builds []Other) {
	families := []string{
		"catchup", "failover", "far", "latency", "logins", "near", "proxy", "shapes", "stop", "switch", "transactions", "usual", "wan",
	}
	family, _, _ := strings.Cut(s.Name, "-")
	if !slices.Contains(families, family) {
		return
	}
	lockstep := []string{report.Subject, report.Front, report.FrontAtTwoSites, report.PassedLogins}
	for _, own := range slices.Clone(s.Runs) {
		if !slices.Contains(lockstep, own.Peer) {
			continue
		}
		for _, b := range builds {
			s.Runs = append(s.Runs, own.by(l, b))
		}
	}
}

// by returns the same turn for another build.
func (r Run) by(l *lab.Lab, build Other) Run {
	return Run{Peer: r.Peer + " " + build.Name, Do: func(ctx context.Context, round int) ([]report.Sample, error) {
		*l.Build = build.Addr
		defer func() { *l.Build = "" }()
		return r.Do(ctx, round)
	}}
}

// one is the usual result: a single sample.
func one(values map[string]float64, err error) ([]report.Sample, error) {
	if err != nil {
		return nil, err
	}
	return []report.Sample{{Values: values}}, nil
}

// clear brings both clusters back to as they were, but for topics of the
// source that are still needed.
func clear(ctx context.Context, l *lab.Lab, keep ...string) error {
	if err := lab.Clear(ctx, l.Dest); err != nil {
		return err
	}
	return lab.Clear(ctx, l.Source, keep...)
}

func plural(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return strconv.Itoa(n) + " " + what + "s"
}

// keepSource in place of topics to keep: only Lockstep's own go from the source.
const keepSource = "*"

const tidyTime = 30 * time.Second

// tidy is clear behind a peer, also when the time is over. What can't be
// cleared is found by the next one's preparation.
func tidy(ctx context.Context, l *lab.Lab, keep ...string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), tidyTime)
	defer cancel()
	if len(keep) == 1 && keep[0] == keepSource {
		_ = errors.Join(lab.Clear(ctx, l.Dest), lab.Forget(ctx, l.Source.Seeds()...))
		return
	}
	_ = clear(ctx, l, keep...)
}
