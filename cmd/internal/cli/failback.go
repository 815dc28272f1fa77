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

func startCommand() *cobra.Command {
	v := &verb{
		done:    "Mirroring again: Lockstep copies %s from the source, which goes on taking the clients' writes. The copy is read-only.",
		details: addCut,
	}
	cmd := v.command(control.Failback, "Mirror from the source again, and cut what it lacks",
		`Make this cluster follow its source again. Run it on the side that is to follow, not on the side where clients write.

From then on, Lockstep refuses clients' writes to the selected partitions, which must be STOPPED. It keeps the records that
both sides share and cuts the others, which lockstep diverged can still export. At a terminal it asks before it cuts. The
command waits until all are MIRRORING, and prints where it has cut. Unless you name topics, it leaves out the partitions
that mirror already or are PAUSED.`)
	cmd.Example = `  lockstep failback --all --dry-run
  lockstep failback --all`
	var dryRun bool
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "only say how much would be cut")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		// The preview says which records the failback would cut, and a dry run ends with it. A real failback shows it too and
		// asks for consent, but only if a person is at the terminal. --json means that a script reads the output.
		if dryRun || (!v.json && canAsk(cmd)) {
			if goOn, err := previewStart(cmd, v, dryRun); !goOn {
				return err
			}
		}
		return v.run(cmd)
	}
	cmd.Aliases = []string{"start"}
	cmd.Flags().BoolVar(&v.req.DiscardLocal, "discard-local", false,
		"cut all records of a topic that has nothing in common with the source")
	return cmd
}

// addCut adds what a failback has cut.
func addCut(a *answer, r *control.Result) {
	var all []table.Row
	var cuts []control.Truncation
	var offsets int64
	untold := 0
	for _, o := range r.Partitions {
		row := table.Row{o.Mirror, o.Topic, o.Partition.Partition, o.State, o.Outcome, "-", "-"}
		switch c := o.Truncation; {
		case o.Outcome != control.OutcomeDone:
		case c == nil:
			untold++
		case c.End > c.From:
			row[5] = num(c.From)
			row[6] = num(c.End - c.From)
			offsets = offsets + c.End - c.From
			cuts = append(cuts, control.Truncation{Topic: o.Topic, Partition: o.Partition.Partition, From: c.From, Offsets: c.End - c.From})
		default:
			row[6] = "0"
		}
		all = append(all, row)
	}
	switch {
	case offsets == 1:
		a.say("1 offset that the source does not have was cut.")
	case offsets > 1:
		a.say("%d offsets that the source does not have were cut.", offsets)
	case r.Done && untold == 0:
		a.say("Nothing was cut.")
	}
	if a.wide {
		a.table(table.Row{"mirror", "topic", "partition", "state", "failback", "cut from", "offsets cut"}, all)
	} else {
		addCuts(a, cuts)
	}
	if offsets > 0 {
		a.say("Their records stay hidden until retention removes them. To save them, run %s.",
			problem.Run("diverged export --all --output cut.jsonl"))
	}
	if untold > 0 {
		a.entry(markWarning, a.commands.Sprintf("An older release did this for %s, and did not note whether it cut records: %s shows that",
			plural.Of(untold, "partition"), problem.Run("diverged list")))
	}
}

// addCuts adds a table with the largest cuts first.
func addCuts(a *answer, cuts []control.Truncation) {
	slices.SortStableFunc(cuts, func(a, b control.Truncation) int { return cmp.Compare(b.Offsets, a.Offsets) })
	var rows []table.Row
	for _, c := range cuts {
		rows = append(rows, table.Row{c.Topic, c.Partition, num(c.From), num(c.Offsets)})
	}
	a.table(table.Row{"topic", "partition", "cut from", "offsets cut"}, rows)
}
