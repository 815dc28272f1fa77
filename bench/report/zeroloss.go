package report

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// These peers stand beside a topic that zero_loss protects.
const (
	Unprotected = "Lockstep, unprotected"
	Stretched   = "stretched cluster"
)

// ManyProducers is how many share the load in the second case of those scenarios.
const ManyProducers = 40

// ZeroLossDistances are the round trips between the sites, in milliseconds.
func ZeroLossDistances() []int { return []int{2, 20} }

// ZeroLossScenario names the scenario of a distance.
func ZeroLossScenario(ms int) string { return fmt.Sprint("zero-loss-", ms) }

// ProducersCase names a case of it.
func ProducersCase(n int) string { return plural.Of(n, "producer") }

// ZeroLossPrice returns the manual's table. It returns false unless every figure rests on enough rounds.
func ZeroLossPrice(runs []*Run) (string, bool) {
	list, whole := newest(runs), true
	one, many := ProducersCase(1), ProducersCase(ManyProducers)
	var b strings.Builder
	fmt.Fprintf(&b, "| sites apart | writes to | %s: p50 / p99, ms | its MB/s | %s: p50 / p99, ms |\n|---|---|---:|---:|---:|\n", one, many)
	var run *Run
	for _, ms := range ZeroLossDistances() {
		i := slices.IndexFunc(list, func(s shown) bool { return s.Name == ZeroLossScenario(ms) })
		if i < 0 {
			return "", false
		}
		run = list[i].run
		for _, p := range [][2]string{
			{Unprotected, "an unprotected topic"},
			{Subject, "**a protected topic**"},
			{Stretched, "a stretched cluster"},
		} {
			median := func(kase, metric string) string {
				found := SpreadOf(list[i].values(row{p[0], kase}, metric))
				whole = whole && found.N >= PublishedRounds
				return number(found.Median, 0)
			}
			fmt.Fprintf(&b, "| %d ms | %s | %s / %s | %s | %s / %s |\n", ms, p[1],
				median(one, "ack_p50_ms"), median(one, "ack_p99_ms"), median(one, "produce_mb_s"),
				median(many, "ack_p50_ms"), median(many, "ack_p99_ms"))
		}
	}
	fmt.Fprintf(&b, "\nThese are medians of `%s` on %d × %s, on %s.\n",
		run.Command(), run.Machine.CPUs, run.Machine.Processor, run.Started.Format(time.DateOnly))
	if note := run.warning(); note != "" {
		b.WriteString("**" + note + "**\n")
	}
	return b.String(), whole
}

// FaultsScenario names the scenario with these cases.
const (
	FaultsScenario = "zero-loss-faults"

	InstanceKilled    = "an instance is killed"
	InstanceHangs     = "an instance hangs"
	InstanceRestarts  = "an instance restarts in order"
	InstanceReloads   = "an instance reloads"
	BrokerRestarts    = "the coordinator of Lockstep's group restarts"
	BrokerDies        = "a broker dies"
	CoordinatorDies   = "the coordinator of Lockstep's group dies"
	NewTopic          = "the first write to a new topic"
	NewTopicAfterKill = "the same just after a kill"
)
