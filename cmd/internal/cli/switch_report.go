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

// addGates adds the gates that have failed or given a warning to the output. With --wide, it also adds the gates that have passed.
func addGates(a *textOutput, gates []switchover.Gate) {
	a.commands.Add(switchover.Commands(gates)...)
	for _, icon := range []string{iconBad, iconWarning, iconGood} {
		for _, g := range gates {
			// Each pass of the outer loop lists the gates with one icon, so that the failed gates come first.
			if levelIcon(g.Level) != icon {
				continue
			}
			if icon == iconGood && !a.wide {
				// Only --wide lists the gates that have passed.
				continue
			}
			text := g.Name + ": " + withFullStop(g.Text)
			if g.Remedy != "" {
				text += " To do: " + g.Remedy
			}
			a.entry(icon, text)
		}
	}
}

func levelIcon(l switchover.Level) string {
	switch l {
	case switchover.OK:
		return iconGood
	case switchover.No:
		return iconBad
	default:
		return iconWarning
	}
}

func printSwitchCheck(cmd *cobra.Command, c *switchover.Check) error {
	a := newOutput(cmd, "%s", problem.Text{Words: c.Verdict, Commands: switchover.Commands(c.Gates)})
	addGates(a, c.Gates)
	a.wideHint("the checks that have passed")
	return a.flush()
}

// printSwitchReport prints the report on a switch attempt that has ended. lost is true if the user gave --lost.
func printSwitchReport(cmd *cobra.Command, r *switchover.Report, lost bool) error {
	a := newOutput(cmd, "%s", problem.Text{Words: switchOutcome(r), Commands: r.Commands})
	for _, p := range r.RefusedClients {
		a.list(iconBad, []string{a.commands.Sprintf("%s: %s", p.Cause, p.ToDo())})
	}
	if r.AwaitedLogins > 0 {
		a.list(iconWarning, []string{
			a.commands.Sprintf("the destination has yet to see %s of the clients; %s names any that it refuses",
				plural.Of(r.AwaitedLogins, "login"), problem.Run("status")),
		})
	}
	if lost && r.Outcome == switchover.Switched {
		addLostSwitch(a, r)
	} else {
		addPlannedSwitch(a, r)
	}
	back := problem.Run("switch --mirror", r.Mirror, "--check", "--back")
	alreadyNamed := len(problem.Commands{back}.In(r.Monitoring)) > 0
	switchedToDestination := r.Outcome == switchover.Switched && !r.Back
	// Suggest `switch --check --back` only if the clusters have no names, in which case r.To is empty. With named clusters, the operator
	// gives the direction with --to instead of --back. Don't repeat the suggestion if the report's closing sentence, r.Monitoring, already
	// contains it.
	if switchedToDestination && r.To == "" && !alreadyNamed {
		a.printf("%s says whether the clients can go back.", back)
	}
	var steps []string
	for _, s := range r.Steps {
		steps = append(steps, control.Verb(s.Name).Name()+" "+formatMillis(s.Millis))
	}
	if a.wide && len(steps) > 0 {
		a.printf("Steps: %s.", strings.Join(steps, ", "))
	}
	return a.flush()
}

// addLostSwitch adds the details of a successful `switch --lost` to the output. They begin with what the operator must do now, and end with
// what to do when the lost cluster is back.
func addLostSwitch(a *textOutput, r *switchover.Report) {
	a.list(iconWarning, r.Warnings)
	a.printf("%s", withFullStop(r.Data))
	if r.Check != nil {
		// The gates were checked before the failover, so they only say what was expected to happen. A gate is omitted if the report's
		// warnings or its closing sentence (r.Monitoring) say what has really happened.
		addGates(a, slices.DeleteFunc(slices.Clone(r.Check.Gates), func(g switchover.Gate) bool {
			switch g.Name {
			case "instances":
				return true // This gate only predicted which instances would miss the switch.
			case "source":
				// This gate is about the source and the records that stay there. If the clusters have names (r.To is set), the report's
				// closing sentence covers that. A warning that the lost source still responded is omitted too.
				return r.To != "" || g.LostClusterResponds
			}
			return false
		}))
	}
	if r.Clients != nil {
		a.printf("%s", describeClientImpact(r))
	}
	a.printf("%s", withFullStop(r.Monitoring))
}

// addPlannedSwitch adds the details of a planned switch to the output. It also serves for a `switch --lost` that has not succeeded.
func addPlannedSwitch(a *textOutput, r *switchover.Report) {
	a.printf("%s", withFullStop(r.Data))
	a.printf("%s", describeClientImpact(r))
	var writers []string
	for _, w := range r.Writers {
		writers = append(writers, describeBypassingWriter(w))
	}
	a.list(iconBad, writers)
	a.list(iconWarning, r.Warnings)
	if r.Check != nil {
		// After a successful switch, omit the warning of the gate "consumers". The report's warnings say what has really happened to the
		// consumers.
		addGates(a, slices.DeleteFunc(slices.Clone(r.Check.Gates), func(g switchover.Gate) bool {
			return g.Name == "consumers" && g.Level != switchover.OK && r.Outcome == switchover.Switched
		}))
	}
	a.printf("%s", withFullStop(r.Monitoring))
}

// describeSwitchStep returns the progress line for the named step of a switch.
func describeSwitchStep(name string) string {
	return cmp.Or(map[string]string{
		"":             "Switching",
		"seat":         "Building the running groups on the other cluster",
		"arm":          "Preparing all instances",
		"transactions": "Waiting for open transactions to end",
		"prepare":      "Preparing the partitions' failover",
		"fence":        "Pausing the clients",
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

func formatMillis(ms int64) string {
	if ms == 0 {
		return "<1ms"
	}
	return (time.Duration(ms) * time.Millisecond).String()
}

func describeClientImpact(r *switchover.Report) (s string) {
	if r.PauseMillis > 0 {
		s = "Clients were held back for " + formatMillis(r.PauseMillis) + ". "
	}
	c := r.Clients
	switch {
	case c == nil && s == "" && r.Outcome != switchover.Switched:
		return ""
	case c == nil:
		return s + "The number of connections that moved is not known, because an instance did not report it."
	}
	s += fmt.Sprintf("%d of %s moved, and the longest wait was %s.",
		c.Moved, plural.Of(c.Connections, "connection"), formatMillis(c.LongestWaitMillis))
	if c.Moved < c.Connections {
		s += " The rest had not reached a broker yet, so they did not have to move."
	}
	if c.UnreadResponses > 0 {
		s += fmt.Sprintf(" Clients did not read %s, so a producer that is not idempotent may write those records twice.",
			plural.Of(c.UnreadResponses, "answer"))
	}
	return s
}

func describeBypassingWriter(w switchover.DirectWrites) string {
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
