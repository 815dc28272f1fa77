package bypass

import (
	"maps"
	"slices"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// GateName is the name of the gate that looks for producers which bypass the fronts.
const GateName = "writers"

// These are the reasons why a topic could not be checked.
const (
	noEnd         = "a leader has not told the end of its log"
	oldFormat     = "a client writes in a format from before Kafka 0.11, whose records the front can't count"
	slowBrokers   = "the brokers are slow to take the writes that the front has passed on"
	unreadRecords = "more was written than the front has passed on, and Lockstep could not read enough of it to rule out transactions' markers"
)

func unreportedReason(instances []string) string {
	return "instance " + switchover.FirstFew(instances) + " has not told what it has passed on, which release 0.6 and older can't"
}

const (
	useTheFront = "give that producer the front's address"
	checkAgain  = "check again, or make sure that all producers have the front's address"
)

const unknownWriters = "whether somebody writes past the front"

func unknownGate(err error) switchover.Gate {
	return switchover.NotKnown(GateName, unknownWriters, err, checkAgain)
}

// gateOf turns the result of the search for producers that bypass the fronts into a gate. The argument active lists the topics that such a
// producer is still writing to, and only these make the gate refuse the switch. The argument found has the topics that such a producer has
// recently written to, which cause a warning.
func gateOf(c comparison, active []string, found map[string]time.Time) switchover.Gate {
	var problems []problem.Problem
	if len(active) > 0 {
		problems = append(problems, problem.Problem{
			Kind: GateName, Blocks: true,
			Cause:  "somebody writes to " + topics(active) + " past the front",
			Remedy: useTheFront + ", or add --force to leave its further records behind",
		})
	}
	var paused []string
	var latest time.Time
	for topic, at := range found {
		if slices.Contains(active, topic) {
			continue
		}
		paused = append(paused, topic)
		if at.After(latest) {
			latest = at
		}
	}
	if len(paused) > 0 {
		problems = append(problems, problem.Problem{
			Kind: GateName,
			Cause: "somebody has written to " + topics(paused) +
				" past the front, as Lockstep last found " + duration(time.Since(latest)) + " ago",
			Remedy: "unless it has moved or ended, " + useTheFront + ", because what it writes after the switch stays behind",
		})
	}
	for _, reason := range slices.Sorted(maps.Keys(c.inconclusive)) {
		problems = append(problems, problem.Problem{
			Kind:    GateName,
			Unknown: unknownWriters,
			Cause:   "it is not known whether somebody writes to " + topics(c.inconclusive[reason]) + " past the front, because " + reason,
			Remedy:  checkAgain,
		})
	}
	if len(problems) > 0 {
		return switchover.GateOf(problems...)
	}
	return switchover.Gate{
		Name:  GateName,
		Level: switchover.OK,
		Text:  "in " + duration(c.interval) + ", no topic has got more records than the front has passed on",
	}
}

func topics(names []string) string { return problem.ListCounted("topic", names, 3) }

func duration(d time.Duration) string { return verdict.Duration(d.Seconds()) }
