package cli

import (
	"fmt"
	"io"
	"net/url"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
	"github.com/lockstep-kafka/lockstep/internal/waves"
)

func wavesCommand() *cobra.Command {
	var to adminFlags
	var watch switchover.WatchRequest
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "waves",
		Short: "Propose the waves in which clients can move",
		Example: `  lockstep waves --watch
  lockstep waves`,
		Long: `Print the smallest waves in which the clients of a front can move, in their order. The output is the mirror's key waves.
A topic moves with its writers, and no earlier than its readers. You can join any waves that follow each other.

The proposal rests on what the fronts have seen. They watch from --watch on, and always if their source has several mirrors or waves.

` + exitCodes,
		Args: cobra.NoArgs,
		RunE: to.withClient(func(cmd *cobra.Command, c *admin.Client, _ []string) (err error) {
			var got switchover.Proposals
			if cmd.Flags().Changed("watch") {
				err = c.Post(cmd.Context(), switchover.PathWatch, watch, &got)
			} else {
				err = c.Get(cmd.Context(), switchover.PathWaves, url.Values{"mirror": {watch.Mirror}}, &got)
			}
			switch {
			case err != nil:
				return err
			case asJSON:
				return printJSON(cmd.OutOrStdout(), got)
			case len(got.Mirrors) == 0:
				return fmt.Errorf("no listener is a front, so nothing sees the clients: add one with the key switch")
			}
			return printProposals(cmd, got.Mirrors)
		}),
	}
	to.register(cmd)
	cmd.Flags().StringVarP(&watch.Mirror, "mirror", "m", "", "only this mirror")
	cmd.Flags().BoolVar(&watch.On, "watch", false,
		"let the fronts begin to note what their clients write and read; --watch=false ends that, and forgets it")
	jsonFlag(cmd, &asJSON)
	return cmd
}

func printProposals(cmd *cobra.Command, all []switchover.Proposal) (err error) {
	for _, p := range all {
		switch {
		case err != nil:
		case !p.Watching:
			err = newOutput(cmd, "The fronts of mirror %s don't note what their clients do; %s begins that.",
				p.Mirror, problem.Run("waves --watch")).flush()
		case cmd.Flags().Changed("watch"):
			err = newOutput(cmd, "The fronts of mirror %s are watching. When every job has run once, %s proposes the waves.",
				p.Mirror, problem.Run("waves")).flush()
		default:
			_, err = io.WriteString(verbatim(cmd.OutOrStdout()), proposalText(cmd, &p))
		}
	}
	return err
}

// proposalText returns the proposed waves as YAML that can be pasted at the end of the mirror's entry in the configuration file. The
// indentation matches the files in the guides and the files that `lockstep init` writes.
func proposalText(cmd *cobra.Command, p *switchover.Proposal) string {
	var head, body strings.Builder
	comment := func(to *strings.Builder, indent, format string, args ...any) {
		fmt.Fprintf(to, "%s# %s\n", indent, formatMessage(cmd, printable(fmt.Sprintf(format, args...)), 0))
	}
	var moved []string
	apps := 0
	proposed := 0
	step := 0
	for _, w := range p.Waves {
		if w.Step == 0 {
			moved = append(moved, w.Name)
			continue
		}
		apps += len(w.Applications)
		proposed++
		if w.Step != step {
			step = w.Step
			comment(&body, "  ", "Step %d. Its waves can move in any order.", step)
		}
		for _, text := range waveRemarks(&w) {
			comment(&body, "  ", "%s", text)
		}
		body.WriteString(waveText(w.Wave()))
	}
	comment(&head, "", "Mirror %s has %s to move, in %s. The fronts have watched for %v, and don't know jobs that have not run since.",
		p.Mirror, plural.Of(apps, "application"), plural.Of(proposed, "wave"), p.At.Sub(p.Since).Round(time.Second))
	for _, text := range p.Warnings {
		comment(&head, "", "Warning: %s", withFullStop(text))
	}
	if len(p.Rest) > 0 {
		comment(&head, "", "No front has seen a writer of %s, so that moves last, with the mirror itself.", problem.ListFirst(p.Rest, 5))
	}
	if proposed > 0 {
		head.WriteString("waves:\n")
	}
	if len(moved) > 0 {
		comment(&head, "  ", "Keep the entries of what has moved above these: %s.", strings.Join(moved, ", "))
	}
	var indented strings.Builder
	for line := range strings.Lines(head.String() + body.String()) {
		indented.WriteString("    " + line)
	}
	return indented.String()
}

func waveRemarks(w *waves.PlannedWave) (all []string) {
	if h := w.Hub; h != nil {
		holder := "application " + problem.Quoted(h.Application)
		if h.Topic != "" {
			holder = "topic " + h.Topic
		}
		all = append(all, fmt.Sprintf("These %d applications must move together. Without %s, the largest part would have %d.",
			len(w.Applications), holder, h.Largest))
	}
	for _, a := range w.Applications {
		for _, id := range a.AmbiguousIDs {
			all = append(all, fmt.Sprintf("The clients called %s on several hosts can't be told apart: "+
				"give them ids, or select them by subjects or networks.",
				problem.Quoted(id)))
		}
		if a.Unobserved {
			all = append(all, fmt.Sprintf("No front has seen group %s, so its client id is a guess. Leave it out if it no longer runs.",
				problem.Quoted(a.Groups[0])))
		}
	}
	return all
}

func waveText(w waves.Wave) string {
	list := func(all []string) string {
		quoted := make([]string, len(all))
		for i, x := range all {
			// printableName puts a name with unusual characters in double quotes, with Go's escape sequences. That form is valid YAML too.
			quoted[i] = printableName(x)
			if quoted[i] == x {
				quoted[i] = "'" + strings.ReplaceAll(x, "'", "''") + "'"
			}
		}
		return "[" + strings.Join(quoted, ", ") + "]"
	}
	text := fmt.Sprintf("  - name: %q\n    clients: {ids: %s}\n", w.Name, list(w.IDs))
	if len(w.Topics) > 0 {
		text += "    topics: " + list(w.Topics) + "\n"
	}
	if len(w.Groups) > 0 {
		text += "    groups: " + list(w.Groups) + "\n"
	}
	return text
}
