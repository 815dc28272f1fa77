package cli

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// addGates adds the checks of a switch that say no or warn, and with --wide the others too.
func addGates(a *answer, gates []switchover.Gate) {
	a.commands.Add(switchover.Commands(gates)...)
	for _, mark := range []string{markBad, markWarning, markGood} {
		for _, g := range gates {
			// A mark is the symbol before a line. Each round lists the gates with one mark, so that those which say no come first.
			if markOf(g.Level) != mark {
				continue
			}
			if mark == markGood && !a.wide {
				// Only --wide lists the gates that have passed.
				continue
			}
			text := g.Name + ": " + withFullStop(g.Text)
			if g.Remedy != "" {
				text += " To do: " + g.Remedy
			}
			a.entry(mark, text)
		}
	}
}

func markOf(l switchover.Level) string {
	switch l {
	case switchover.OK:
		return markGood
	case switchover.No:
		return markBad
	default:
		return markWarning
	}
}

func printSwitchCheck(cmd *cobra.Command, c *switchover.Check) error {
	a := newAnswer(cmd, "%s", problem.Text{Words: c.Verdict, Commands: switchover.Commands(c.Gates)})
	addGates(a, c.Gates)
	a.hint("the checks that have passed")
	return a.print()
}

// printSwitchReport prints the report of an attempt that has ended. lost says that it was given --lost.
func printSwitchReport(cmd *cobra.Command, r *switchover.Report, lost bool) error {
	a := newAnswer(cmd, "%s", problem.Text{Words: switchOutcome(r), Commands: r.Commands})
	for _, p := range r.RefusedClients {
		a.list(markBad, []string{a.commands.Sprintf("%s: %s", p.Cause, p.ToDo())})
	}
	if r.AwaitedLogins > 0 {
		a.list(markWarning, []string{
			a.commands.Sprintf("the destination has yet to see %s of the clients; %s names any that it refuses",
				plural.Of(r.AwaitedLogins, "login"), problem.Run("status")),
		})
	}
	if lost && r.Outcome == switchover.Switched {
		addFailover(a, r)
	} else {
		addSwitch(a, r)
	}
	back := problem.Run("switch --mirror", r.Mirror, "--check", "--back")
	alreadyNamed := len(problem.Commands{back}.In(r.Monitoring)) > 0
	switchedToDestination := r.Outcome == switchover.Switched && !r.Back
	// r.To is empty if the configuration gives the clusters no names, and only then is the way back suggested with --back.
	// r.Watch is the report's closing sentence, which may have suggested the same command already.
	if switchedToDestination && r.To == "" && !alreadyNamed {
		a.say("%s says whether the clients can go back.", back)
	}
	var steps []string
	for _, s := range r.Steps {
		steps = append(steps, control.Verb(s.Name).Name()+" "+inMillis(s.Millis))
	}
	if a.wide && len(steps) > 0 {
		a.say("Steps: %s.", strings.Join(steps, ", "))
	}
	return a.print()
}

// addFailover begins with what to do now, and ends with what to do when the lost cluster is back.
func addFailover(a *answer, r *switchover.Report) {
	a.list(markWarning, r.Warnings)
	a.say("%s", withFullStop(r.Data))
	if r.Check != nil {
		// The gates ran before the failover. Some are left out, because the report's warnings and its closing sentence,
		// r.Watch, now say what has really happened.
		addGates(a, slices.DeleteFunc(slices.Clone(r.Check.Gates), func(g switchover.Gate) bool {
			switch g.Name {
			case "instances":
				return true // Left out: it has predicted which instances would miss the switch.
			case "source":
				// Left out if the clusters have names (r.To is set), or if it only warned that the lost source still responded.
				return r.To != "" || g.LostClusterResponds
			}
			return false
		}))
	}
	if r.Clients != nil {
		a.say("%s", whatClientsSaw(r))
	}
	a.say("%s", withFullStop(r.Monitoring))
}

func addSwitch(a *answer, r *switchover.Report) {
	a.say("%s", withFullStop(r.Data))
	a.say("%s", whatClientsSaw(r))
	var writers []string
	for _, w := range r.Writers {
		writers = append(writers, writerPastFront(w))
	}
	a.list(markBad, writers)
	a.list(markWarning, r.Warnings)
	if r.Check != nil { // the warnings say what has really happened to the consumers
		addGates(a, slices.DeleteFunc(slices.Clone(r.Check.Gates), func(g switchover.Gate) bool {
			return g.Name == "consumers" && g.Level != switchover.OK && r.Outcome == switchover.Switched
		}))
	}
	a.say("%s", withFullStop(r.Monitoring))
}

// switchStep says what a step of a switch does.
func switchStep(name string) string {
	return cmp.Or(map[string]string{
		"":             "Switching",
		"seat":         "Building the running groups on the other cluster",
		"arm":          "Preparing all instances",
		"transactions": "Waiting for open transactions to end",
		"prepare":      "Preparing the partitions' failover",
		"fence":        "Holding the clients back",
		"ends":         "Looking for writers past the front",
		"catch up":     "Mirroring the last records",
		"stop":         "Waiting until every copy is complete",
		"groups":       "Carrying the groups' offsets over",
		"compare":      "Comparing both clusters",
		"configs":      "Comparing configs and ACLs",
		"members":      "Following the last changes of the groups",
		"point":        "Moving the clients",
		"open":         "The clients have moved; opening the other partitions for writes",
	}[name], name)
}

func inMillis(ms int64) string {
	if ms == 0 {
		return "<1ms"
	}
	return (time.Duration(ms) * time.Millisecond).String()
}

func whatClientsSaw(r *switchover.Report) (s string) {
	if r.PauseMillis > 0 {
		s = "Clients were held back for " + inMillis(r.PauseMillis) + ". "
	}
	c := r.Clients
	switch {
	case c == nil && s == "" && r.Outcome != switchover.Switched:
		return ""
	case c == nil:
		return s + "The number of connections that moved is not known, because an instance did not report it."
	}
	s += fmt.Sprintf("%d of %s moved, and the longest wait was %s.",
		c.Moved, plural.Of(c.Connections, "connection"), inMillis(c.LongestWaitMillis))
	if c.Moved < c.Connections {
		s += " The rest had not reached a broker yet, so they did not have to move."
	}
	if c.UnreadResponses > 0 {
		s += fmt.Sprintf(" Clients did not read %s, so a producer that is not idempotent may write those records twice.",
			plural.Of(c.UnreadResponses, "answer"))
	}
	return s
}

func writerPastFront(w switchover.DirectWrites) string {
	s := fmt.Sprintf("Topic %s grew by %s (%.1f a second) past the front", w.Topic, plural.Of(w.Offsets, "offset"), w.Rate)
	if len(w.Producers) > 0 {
		s += fmt.Sprintf(", from the producer ids %v", w.Producers)
	}
	return s + "."
}

func switchOutcome(r *switchover.Report) string {
	from := cmp.Or(r.From, "the source")
	to := cmp.Or(r.To, "the destination")
	if r.Back {
		from, to = to, from
	}
	switch r.Outcome {
	case switchover.Switched:
		return fmt.Sprintf("Switched: the clients of %s are on %s.", r.Mirror, to)
	case switchover.GivenUp:
		return fmt.Sprintf("Given up: %s The clients of %s stay on %s.", withFullStop(r.Why), r.Mirror, from)
	case switchover.Refused:
		return fmt.Sprintf("Refused: %s Nothing was changed.", withFullStop(r.Why))
	}
	return fmt.Sprintf("The attempt has ended as %q in the state %s. %s", r.Outcome, r.State, withFullStop(r.Why))
}
