package main

import (
	"fmt"
	"slices"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/operate/control"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

func startCommand() *cobra.Command {
	v := &verb{}
	v.print = printCut
	cmd := v.command(control.Start, "Fail back: mirror STOPPED partitions from their source again",
		`Mirror STOPPED partitions from their source. From then on, Lockstep refuses clients' writes to them. It keeps the records
that both sides share and cuts the others, which lockstep diverged can still export. At a terminal it asks before it cuts.
The command waits until all are MIRRORING, and prints where each was cut and by how many offsets.`)
	var dryRun bool
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "only say how much would be cut")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		// Nobody could answer a script's question, or one whose output goes elsewhere.
		if dryRun || !v.json && isTerminal(cmd.InOrStdin()) && isTerminal(cmd.OutOrStdout()) {
			if goOn, err := previewStart(cmd, v, dryRun); !goOn {
				return err
			}
		}
		return v.run(cmd)
	}
	cmd.Aliases = []string{"failback"}
	cmd.Flags().BoolVar(&v.req.DiscardLocal, "discard-local", false, "drop the local records of a topic that has no known history in common with the source")
	return cmd
}

func printCut(cmd *cobra.Command, r *control.Result) error {
	rows := make([]table.Row, 0, len(r.Partitions))
	for _, o := range r.Partitions {
		row := table.Row{o.Mirror, o.Topic, o.Partition.Partition, o.State, o.Outcome, "-", "-", outcomeNotes(o)}
		if c := o.Cut; c != nil && o.Outcome == control.OutcomeDone {
			if row[6] = num(c.End - c.From); c.End > c.From {
				row[5] = num(c.From)
			}
		}
		rows = append(rows, row)
	}
	err := printTable(cmd.OutOrStdout(), table.Row{"mirror", "topic", "partition", "state", "start", "cut from", "offsets cut", "notes"}, rows, 8)
	if err != nil || !r.Done {
		return err
	}
	_, err = fmt.Fprintln(cmd.OutOrStdout(), cutAway(r))
	return err
}

// cutAway summarises the offsets that a finished start has cut.
func cutAway(r *control.Result) string {
	var offsets int64
	var topics []string
	untold := 0
	for _, o := range r.Partitions {
		switch c := o.Cut; {
		case c == nil:
			untold++
		case c.End > c.From:
			offsets += c.End - c.From
			if !slices.Contains(topics, o.Topic) {
				topics = append(topics, o.Topic)
			}
		}
	}
	s := "Nothing that was shown here was cut."
	switch {
	case offsets > 0:
		was := "were"
		if offsets == 1 {
			was = "was"
		}
		s = fmt.Sprintf("%s that the source does not have %s cut. They stay hidden in the topic until retention removes them:\n", plural.Of(offsets, "offset"), was)
		for i, t := range topics {
			if i == 5 {
				s += fmt.Sprintf("  … and %s more\n", plural.Of(len(topics)-i, "topic"))
				break
			}
			s += "  `lockstep diverged list --topic " + t + "`\n"
		}
		s += "`lockstep diverged export --all` writes them out."
	case untold == len(r.Partitions):
		return "An older release made this start, so the ledger does not say whether it cut records: `lockstep diverged list` shows them."
	}
	if untold > 0 {
		s += fmt.Sprintf(" An older release started %s and did not note the cut: `lockstep diverged list` shows it.", plural.Of(untold, "partition"))
	}
	return s
}
