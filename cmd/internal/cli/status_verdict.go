package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/text"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/problem/stored"
	"github.com/lockstep-kafka/lockstep/internal/status/monitor"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/timing"
)

// These are the exit codes of `status --check`. They are higher than the exit codes that all commands share.
const (
	exitNotNow     = 4
	exitSourceGone = 5
	exitFailedOver = 6
	exitNotKnown   = 7
)

// maxProblems is how many problems `lockstep status` shows without --wide, if they fit on the screen. The most urgent problems come first.
const maxProblems = 3

func verdictError(s verdict.State) error {
	if s == verdict.Ready {
		return nil
	}
	codes := map[verdict.State]int{verdict.NotNow: exitNotNow, verdict.SourceGone: exitSourceGone, verdict.FailedOver: exitFailedOver}
	return &reportedError{cmp.Or(codes[s], exitNotKnown)}
}

func unknownOverview(why string) *monitor.Overview {
	return &monitor.Overview{Verdict: &verdict.Result{At: time.Now().UTC(), Verdict: verdict.NotKnown(why)}}
}

func getOverview(ctx context.Context, c *admin.Client) (*monitor.Overview, error) {
	var o monitor.Overview
	if err := c.Get(ctx, monitor.PathOverview, nil, &o); err != nil && !errors.Is(err, admin.ErrNoRoute) {
		return nil, err
	}
	if o.Verdict == nil {
		return unknownOverview("this instance runs an older release, which gives no verdict"), nil
	}
	return &o, nil
}

// healthy reports whether the verdict is "ready" and lists no problems. The output can then be brief.
func healthy(v *verdict.Result) bool { return v.State == verdict.Ready && len(v.Troubles) == 0 }

// allGatesPass reports whether a switch is ready, and none of its gates has failed or given a warning.
func allGatesPass(c switchover.Check) bool {
	return c.Ready && !slices.ContainsFunc(c.Gates, func(g switchover.Gate) bool { return g.Level != switchover.OK })
}

// verdictOutput returns the main output of `lockstep status`: the verdict, the operator's next step, and the problems that need attention.
func verdictOutput(cmd *cobra.Command, o *monitor.Overview, wide bool) *textOutput {
	v := o.Verdict
	a := newOutput(cmd, "%s", problem.Text{Words: v.Text, Commands: v.Commands})
	for _, t := range v.Troubles {
		// The output adds the operator's flags to a suggested command only if that command is already in a.commands. A problem's text may
		// mention the command of a later problem, so all commands are collected before any problem is printed.
		a.commands.Add(t.Command)
	}
	for _, c := range o.Switches {
		a.commands.Add(switchover.Commands(c.Gates)...)
	}
	for _, d := range o.Drills {
		if !d.Passed {
			a.commands.Add(stored.Drill(d.Text, d.Mirror, d.Topics)...)
		}
	}
	a.wide = wide || !isTerminal(cmd.OutOrStdout()) // A file or a pipe has no height limit, so it gets every problem.
	brief := !wide && healthy(v)
	a.printf("%s", v.Next.Text)
	a.command(v.Next.Command)
	if showsAdvice(v, wide) {
		a.printf("%s", v.Advice)
		a.command(v.Command)
	}
	for _, m := range v.Mirrors {
		if len(v.Mirrors) > 1 && !hasWaveRow(o, m.Name) {
			a.printf("  %s: %s", m.Name, m.Text)
		}
	}
	a.addLimited(len(v.Troubles), maxProblems, func(i int) {
		t := v.Troubles[i]
		title := t.Title
		if len(v.Mirrors)+len(o.Waves) > 1 && t.Mirror != "" {
			title = t.Mirror + ": " + title
		}
		if where := strings.Join(t.Where, ", "); t.Count > len(t.Where) && where != "" {
			title += " (" + where + ", …)"
		} else if where != "" {
			title += " (" + where + ")"
		}
		a.blankLine()
		a.printf("%s %s", map[bool]string{true: iconBad, false: iconWarning}[t.Blocks && !v.UnderWay()], title)
		if t.Cause != "" {
			a.printf("  Cause: %s", t.Cause)
		}
		a.printf("  %s", t.Remedy)
		a.command(t.Command)
	})
	if len(o.Switches)+len(o.Drills) > 0 && !brief {
		a.blankLine()
	}
	switch s := o.Clusters; {
	case s == nil:
		// The installation doesn't have two sites.
	case s.Disputed:
		// Both clusters accept writes, so the output can't say which cluster the clients use.
	case len(s.WavesElsewhere) > 0:
		a.printf("The clients of %s are on %s, and the others on %s.", problem.ListFirst(s.WavesElsewhere, 5), s.Other(), s.InUse)
	case s.Shut != "" && v.Situation == verdict.IsStarting:
		// The instance is starting, and its front doesn't pass clients to either cluster yet. Don't say which cluster the clients use: the
		// instance has not read every ledger, and so may have missed the latest switch.
	default:
		a.printf("The clients are on %s.", s.InUse)
	}
	if z := v.ZeroLoss; z != nil {
		a.printf("%s", z.Text)
		for _, t := range z.Topics {
			if wide && t.Protected {
				a.printf("  %s %s", iconGood, t.Name)
			} else if wide {
				a.printf("  %s %s", iconWarning, t.Name)
			}
		}
	}
	for _, c := range o.Switches {
		if !hasWaveRow(o, c.Mirror) && (!brief || !allGatesPass(c)) {
			a.printf("Clients of %s: %s", c.Mirror, c.Verdict)
		}
	}
	for _, d := range o.Drills {
		if !brief {
			// The output is brief only if there are no problems, and a failed drill counts as a problem. So only passed drills are omitted.
			a.printf("Last drill of %s, %s: %s", d.Mirror, utc(d.At), d.Text)
		}
	}
	addHiddenTopics(a, v.Mirrors)
	addWaves(a, o.Waves)
	return a
}

// addHiddenTopics tells of deleted topics that can be recovered. They are no problem, but somebody may have deleted them by accident.
func addHiddenTopics(a *textOutput, mirrors []verdict.Mirror) {
	n := 0
	for _, m := range mirrors {
		n += m.HiddenTopics
	}
	if n > 0 {
		a.printf("The records of %s deleted on the source can be recovered: %s", plural.Of(n, "topic"), problem.Run("diverged list --deleted"))
	}
}

// showsAdvice reports whether `lockstep status` prints the verdict's advice (v.Advice) and the command line that goes with it (v.Command).
// The operator's next step, v.Next, is printed in any case.
func showsAdvice(v *verdict.Result, wide bool) bool {
	if v.State == verdict.Ready {
		// The advice includes a command line. Below a "ready" verdict, the operator could think that this command must be run now. So the
		// advice is shown only with --wide, and only if the next step has no command of its own.
		return wide && v.Next.Command == nil
	}
	// v.Situation is empty only if the verdict comes from an instance of an earlier release. Such a verdict has no next step, so its advice
	// is the only guidance for the operator.
	return v.Situation == ""
}

// watchStatus fetches and shows the verdict repeatedly, until the user interrupts the command. It keeps running while the instance
// restarts. If a request fails, it shows the verdict as unknown, so that an outdated verdict never stays on the screen.
func watchStatus(cmd *cobra.Command, c *admin.Client, every time.Duration, asJSON bool) error {
	out := verbatim(cmd.OutOrStdout())
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		ctx, cancel := context.WithTimeout(cmd.Context(), timing.ReportTTL)
		o, err := getOverview(ctx, c)
		cancel()
		if errors.Is(err, context.DeadlineExceeded) {
			err = fmt.Errorf("the instance has not answered within %v", timing.ReportTTL)
		}
		if err != nil {
			o = unknownOverview(err.Error())
		}
		switch width, height := terminalSize(out); {
		case cmd.Context().Err() != nil:
			return nil // an interrupt is the normal way to end --watch
		case asJSON:
			err = json.NewEncoder(jsonWriter{out}).Encode(o.Verdict)
		case height > 0:
			lines := strings.Split(strings.TrimSuffix(verdictOutput(cmd, o, isWide(cmd)).text.String(), "\n"), "\n")
			_, err = io.WriteString(out, renderFrame(append(lines, watchFooter(o)...), width, height))
		default:
			_, err = fmt.Fprintln(out, utc(o.Verdict.At), printable(o.Verdict.Text))
		}
		if err != nil {
			return err
		}
		select {
		case <-cmd.Context().Done():
			return nil
		case <-tick.C:
		}
	}
}

func watchFooter(o *monitor.Overview) []string {
	lines := []string{"", "Measured at " + utc(o.Verdict.At) + ". Ctrl-C ends this."}
	for _, e := range o.Events[:min(len(o.Events), 8)] {
		line := "  " + utc(e.At) + "  " + e.Text
		if e.Partitions > 0 {
			line += " (" + plural.Of(e.Partitions, "partition") + " of " + e.Mirror + ")"
		}
		lines = append(lines, printable(line))
	}
	return lines
}

// renderFrame returns a text that clears the terminal and then prints as many of the lines as fit, so that the verdict never scrolls off
// the screen.
func renderFrame(lines []string, width, height int) string {
	var b strings.Builder
	b.WriteString("\x1b[H\x1b[J")
	for i, line := range lines {
		height -= max(text.StringWidth(line)-1, 0)/width + 1
		if height <= 0 && i > 0 {
			break
		}
		b.WriteString(line + "\n")
	}
	return b.String()
}
