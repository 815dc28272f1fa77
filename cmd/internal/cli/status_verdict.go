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

// These are the exit codes of status --check. They lie above those that every verb has.
const (
	exitNotNow     = 4
	exitSourceGone = 5
	exitFailedOver = 6
	exitNotKnown   = 7
)

// mostTroubles is how many troubles are shown without --wide, if they fit the screen. The most urgent come first.
const mostTroubles = 3

func verdictError(s verdict.State) error {
	if s == verdict.Ready {
		return nil
	}
	codes := map[verdict.State]int{verdict.NotNow: exitNotNow, verdict.SourceGone: exitSourceGone, verdict.FailedOver: exitFailedOver}
	return &saidError{cmp.Or(codes[s], exitNotKnown)}
}

func notKnown(why string) *monitor.Overview {
	return &monitor.Overview{Verdict: &verdict.Result{At: time.Now().UTC(), Verdict: verdict.NotKnown(why)}}
}

func getOverview(ctx context.Context, c *admin.Client) (*monitor.Overview, error) {
	var o monitor.Overview
	if err := c.Get(ctx, monitor.PathOverview, nil, &o); err != nil && !errors.Is(err, admin.ErrNoRoute) {
		return nil, err
	}
	if o.Verdict == nil {
		return notKnown("this instance runs an older release, which gives no verdict"), nil
	}
	return &o, nil
}

// healthy reports whether a verdict needs no more than its first lines.
func healthy(v *verdict.Result) bool { return v.State == verdict.Ready && len(v.Troubles) == 0 }

// passes reports whether a check has nothing to say but yes.
func passes(c switchover.Check) bool {
	return c.Ready && !slices.ContainsFunc(c.Gates, func(g switchover.Gate) bool { return g.Level != switchover.OK })
}

// firstScreen returns the verdict, what to do, and what needs attention.
func firstScreen(cmd *cobra.Command, o *monitor.Overview, wide bool) *answer {
	v := o.Verdict
	a := newAnswer(cmd, "%s", problem.Text{Words: v.Text, Commands: v.Commands})
	for _, t := range v.Troubles { // the cause of one may name the command of another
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
	a.wide = wide || !isTerminal(cmd.OutOrStdout()) // a file has room for all that needs attention
	brief := !wide && healthy(v)
	a.say("%s", v.Next.Text)
	a.command(v.Next.Command)
	if showsAdvice(v, wide) {
		a.say("%s", v.Advice)
		a.command(v.Command)
	}
	for _, m := range v.Mirrors {
		if len(v.Mirrors) > 1 && !inWaves(o, m.Name) {
			a.say("  %s: %s", m.Name, m.Text)
		}
	}
	a.some(len(v.Troubles), mostTroubles, func(i int) {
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
		a.gap()
		a.say("%s %s", map[bool]string{true: markBad, false: markWarning}[t.Blocks && !v.UnderWay()], title)
		if t.Cause != "" {
			a.say("  Cause: %s", t.Cause)
		}
		a.say("  %s", t.Remedy)
		a.command(t.Command)
	})
	if len(o.Switches)+len(o.Drills) > 0 && !brief {
		a.gap()
	}
	switch s := o.Clusters; {
	case s == nil:
		// The installation doesn't stand at two sites.
	case s.Disputed:
		// Both clusters take writes, so neither can be named as the one with the clients.
	case len(s.WavesElsewhere) > 0:
		a.say("The clients of %s are on %s, and the others on %s.", problem.ListFirst(s.WavesElsewhere, 5), s.Other(), s.InUse)
	case s.Shut != "" && v.Situation == verdict.IsStarting:
		// The instance is starting, and its front leads to neither cluster yet; Shut says why. InUse may be wrong, because a
		// ledger that the instance has yet to read may have a later switch.
	default:
		a.say("The clients are on %s.", s.InUse)
	}
	if z := v.ZeroLoss; z != nil {
		a.say("%s", z.Text)
		for _, t := range z.Topics {
			if wide && t.Protected {
				a.say("  %s %s", markGood, t.Name)
			} else if wide {
				a.say("  %s %s", markWarning, t.Name)
			}
		}
	}
	for _, c := range o.Switches {
		if !inWaves(o, c.Mirror) && (!brief || !passes(c)) {
			a.say("Clients of %s: %s", c.Mirror, c.Verdict)
		}
	}
	for _, d := range o.Drills {
		if !brief { // one that has failed is a trouble
			a.say("Last drill of %s, %s: %s", d.Mirror, utc(d.At), d.Text)
		}
	}
	addWaves(a, o.Waves)
	return a
}

// showsAdvice reports whether the first screen has v.Advice and v.Command. They come in addition to v.Next, the step that the
// operator should take next, which is always shown.
func showsAdvice(v *verdict.Result, wide bool) bool {
	if v.State == verdict.Ready {
		// Below good news, a command would read as an order. So only --wide shows it, and only if the next step has no command.
		return wide && v.Next.Command == nil
	}
	// Only the verdict of an earlier release has no Situation. It has no next step either, so without its advice the operator
	// would get none.
	return v.Situation == ""
}

// watchStatus shows the verdict until it is interrupted. It outlasts a restart of the instance, and never leaves an old
// verdict standing.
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
			o = notKnown(err.Error())
		}
		switch width, height := terminalSize(out); {
		case cmd.Context().Err() != nil:
			return nil // an interrupt is the normal end
		case asJSON:
			err = json.NewEncoder(jsonWriter{out}).Encode(o.Verdict)
		case height > 0:
			lines := strings.Split(strings.TrimSuffix(firstScreen(cmd, o, isWide(cmd)).text.String(), "\n"), "\n")
			_, err = io.WriteString(out, frame(append(lines, lately(o)...), width, height))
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

func lately(o *monitor.Overview) []string {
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

// frame redraws a terminal with as many lines as fit, so that the verdict never scrolls away.
func frame(lines []string, width, height int) string {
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
