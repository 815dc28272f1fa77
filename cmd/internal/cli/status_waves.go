package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/text"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/monitor"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

// hasWaveRow reports whether the table of waves has a row for the named wave or mirror.
func hasWaveRow(o *monitor.Overview, name string) bool {
	return slices.ContainsFunc(o.Waves, func(w monitor.Wave) bool { return w.Name == name })
}

// addWaves adds a table with one line for each wave to the output, followed by the clients' requests that were refused. On a terminal, long
// lines are shortened instead of wrapped, because a wrapped table is hard to read at a glance.
func addWaves(a *textOutput, all []monitor.Wave) {
	if len(all) == 0 {
		return
	}
	rows := [][]string{{"WAVE", "ON", "LAG", "REFUSED", "COULD MOVE"}}
	var refused []string
	for _, w := range all {
		name := w.Name
		if w.Name == w.Mirror {
			name += " (the rest)"
		}
		could := printable(formatCanMove(w))
		rows = append(rows, []string{
			printable(name), printable(cmp.Or(w.On, unknown)), waveLag(w),
			formatRefusedClients(w.Refused), formatMessage(a.cmd, could, 0, a.commands.MentionedIn(could)...),
		})
		for _, r := range w.Refused {
			refused = append(refused,
				fmt.Sprintf("Client %s at %s was refused %s (%s) at %s.", problem.Name(r.Client, 100), r.Host, r.What, r.API, utc(r.At)))
		}
	}
	widths := make([]int, len(rows[0]))
	for _, row := range rows {
		for i, cell := range row {
			widths[i] = max(widths[i], text.StringWidth(cell))
		}
	}
	add := func(row []string) {
		line := ""
		for i, cell := range row {
			line += text.Pad(cell, widths[i]+2, ' ')
		}
		line = strings.TrimRight(line, " ")
		if width := terminalWidth(a.cmd.OutOrStdout()); width > 0 && !a.wide {
			line = text.Snip(line, width, "…")
		}
		a.text.WriteString(line + "\n")
	}
	a.blankLine()
	add(rows[0])
	a.addLimited(len(all), len(all), func(i int) { add(rows[i+1]) })
	if len(refused) > 0 {
		a.blankLine()
		a.addLimited(len(refused), maxProblems, func(i int) { a.printf("%s", refused[i]) })
	}
}

func waveLag(w monitor.Wave) string {
	switch {
	case w.Copy == monitor.NoTopics:
		return "no topics"
	case w.Copy == monitor.NotCopied:
		return "not copied"
	case w.LossSeconds < 0:
		return unknown
	case w.LossRecords <= 0:
		return verdict.Duration(w.LossSeconds)
	case w.AtLeast:
		return verdict.Duration(w.LossSeconds) + ", at least " + plural.Of(w.LossRecords, "record")
	}
	return verdict.Duration(w.LossSeconds) + ", " + plural.Of(w.LossRecords, "record")
}

func formatRefusedClients(all []waves.Refusal) string {
	switch len(all) {
	case 0:
		return "-"
	case 1:
		return problem.Name(all[0].Client, 20)
	}
	return problem.Name(all[0].Client, 20) + " and others"
}

func formatCanMove(w monitor.Wave) string {
	switch {
	case w.CanMove == monitor.Yes && w.Moved:
		return "yes, back to " + w.To + problem.UnknownsSuffix(w.Unknowns)
	case w.CanMove == monitor.Yes:
		return "yes, to " + w.To + problem.UnknownsSuffix(w.Unknowns)
	case w.CanMove == monitor.No:
		return "no: " + w.Why
	}
	return "not known"
}

// addChecks adds the gates of each possible switch to the output. For a wave, it adds only the gates that have not passed, because the
// passed gates would repeat from wave to wave.
func addChecks(a *textOutput, o *monitor.Overview) {
	for _, c := range o.Switches {
		gates := c.Gates
		if len(gates) == 0 {
			continue
		}
		if o.Verdict.Situation == verdict.IsGone && o.Clusters != nil {
			// The installation has two sites, and the cluster that the clients use is unreachable. These gates belong to a planned switch,
			// which needs that cluster. They are omitted, because the operator could mistake their "no" to mean that a failover is
			// impossible.
			continue
		}
		if hasWaveRow(o, c.Mirror) {
			gates = slices.DeleteFunc(slices.Clone(gates), func(g switchover.Gate) bool { return g.Level == switchover.OK })
			if len(gates) == 0 {
				continue
			}
		}
		a.printf("Checks for a switch of %s, which is %s:", c.Mirror, c.State)
		addGates(a, gates)
	}
}

// mergeWavesOnOtherCluster corrects s if some waves' clients are on a different cluster from the remaining clients. The topics of these
// waves are mirrored in the opposite direction, which s doesn't describe. So the method fetches the status of that direction, and replaces
// these waves' topics, mirrors and partitions in s.
func (s *fullStatus) mergeWavesOnOtherCluster(ctx context.Context, c *admin.Client) error {
	if s.Clusters == nil || len(s.Clusters.WavesElsewhere) == 0 {
		return nil
	}
	var other fullStatus
	otherClient := *c
	otherClient.SetTarget(s.Clusters.InUse, "", nil)
	for _, path := range []string{"/v1/topics", "/v1/mirrors", "/v1/partitions"} {
		if err := otherClient.Get(ctx, path, nil, &other); err != nil {
			return err
		}
	}
	elsewhere := s.Clusters.WavesElsewhere
	s.Topics = monitor.MergeRows(elsewhere, s.Topics, other.Topics, func(t control.UnmirroredTopic) string { return t.Mirror })
	s.Mirrors = monitor.MergeRows(elsewhere, s.Mirrors, other.Mirrors, func(m control.MirrorStatus) string { return m.Name })
	s.Partitions = monitor.MergeRows(elsewhere, s.Partitions, other.Partitions, func(p control.Partition) string { return p.Mirror })
	return nil
}
