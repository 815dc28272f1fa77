package cli

import (
	"cmp"
	"slices"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

func failbackCommand() *cobra.Command {
	v := &stateCommand{
		successText: "Mirroring again: Lockstep copies %s from the source, which goes on taking the clients' writes. The copy is read-only.",
		details:     addFailbackDetails,
	}
	cmd := v.command(control.Failback, "Mirror from the source again, and hide the diverged records",
		`Make this cluster follow its source again. Run it on the side that is to follow, not on the side where clients write.

From then on, Lockstep refuses clients' writes to the selected partitions, which must be STOPPED. It keeps the records that
both sides share and hides the diverged ones, which lockstep diverged can still export. At a terminal it asks before it hides
any. The command waits until all are MIRRORING, and prints where it has truncated. Unless you name topics, it leaves out the
partitions that mirror already or are PAUSED.`)
	cmd.Example = `  lockstep failback --all --dry-run
  lockstep failback --all`
	var dryRun bool
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "only say how much would be hidden")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		// The preview shows which records the failback would truncate. A dry run ends after the preview. A real failback shows the preview
		// and prompts for confirmation only if a person is at the terminal. --json is taken to mean that a script runs the command.
		if dryRun || (!v.json && isInteractive(cmd)) {
			if goOn, err := previewFailback(cmd, v, dryRun); !goOn {
				return err
			}
		}
		return v.run(cmd)
	}
	cmd.Aliases = []string{"start"}
	cmd.Flags().BoolVar(&v.req.DiscardLocal, "discard-local", false,
		"hide all records of a topic that has nothing in common with the source")
	return cmd
}

// addFailbackDetails adds to the output how many offsets a failback has truncated, and in which partitions.
func addFailbackDetails(a *textOutput, r *control.Result) {
	var all []table.Row
	var truncations []control.Truncation
	var offsets int64
	unreported := 0
	for _, o := range r.Partitions {
		row := table.Row{o.Mirror, o.Topic, o.Partition.Partition, o.State, o.Outcome, "-", "-"}
		switch c := o.Truncation; {
		case o.Outcome != control.OutcomeDone:
		case c == nil:
			unreported++
		case c.End > c.From:
			row[5] = num(c.From)
			row[6] = num(c.End - c.From)
			offsets = offsets + c.End - c.From
			truncations = append(truncations, control.Truncation{
				Topic:     o.Topic,
				Partition: o.Partition.Partition,
				From:      c.From,
				Offsets:   c.End - c.From,
			})
		default:
			row[6] = "0"
		}
		all = append(all, row)
	}
	switch {
	case offsets == 1:
		a.printf("1 offset that the source does not have was hidden.")
	case offsets > 1:
		a.printf("%d offsets that the source does not have were hidden.", offsets)
	case r.Done && unreported == 0:
		a.printf("No record had diverged.")
	}
	if a.wide {
		a.table(table.Row{"mirror", "topic", "partition", "state", "failback", "hidden from", "offsets hidden"}, all)
	} else {
		addTruncations(a, truncations)
	}
	if offsets > 0 {
		a.printf("Their records stay hidden until retention removes them. To save them, run %s.",
			problem.Run("diverged export --all --output diverged.jsonl"))
	}
	if unreported > 0 {
		a.entry(iconWarning, a.commands.Sprintf("An older release did this for %s, and did not note whether it hid records: %s shows that",
			plural.Of(unreported, "partition"), problem.Run("diverged list")))
	}
}

// addTruncations adds a table of the truncated partitions to the output, with the largest truncation first.
func addTruncations(a *textOutput, truncations []control.Truncation) {
	slices.SortStableFunc(truncations, func(a, b control.Truncation) int { return cmp.Compare(b.Offsets, a.Offsets) })
	var rows []table.Row
	for _, c := range truncations {
		rows = append(rows, table.Row{c.Topic, c.Partition, num(c.From), num(c.Offsets)})
	}
	a.table(table.Row{"topic", "partition", "hidden from", "offsets hidden"}, rows)
}
