package cli

import (
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
)

func deleteCommand() *cobra.Command {
	v := &stateCommand{}
	cmd := v.command(control.Delete, "End a mirror for good, or drop the copy of a deleted topic",
		`Delete a mirror whose partitions are all STOPPED. Lockstep then copies nothing from its source, not even new topics.
Its waves end with it, so their partitions must be STOPPED too.
The topics stay readable and writable. The ledger keeps their entries, because a later mirror in either direction needs them.
Remove the mirror from the configuration too. To undo the deletion, run lockstep failback for its topics.

With --topic or --regex, delete the copy of a topic that the source has deleted, with all its records. If the source has a new
topic of that name, Lockstep then mirrors it. The command refuses a topic that the source still has.`)
	cmd.PreRun = func(*cobra.Command, []string) {
		v.successText = "Deleted: Lockstep copies nothing more for mirror " + v.sel.Mirror + ". Its topics stay readable and writable."
		if len(v.sel.Topics) > 0 || v.sel.Regex != "" {
			v.successText = "Deleted: the old copies of the selected topics are gone."
		}
	}
	return cmd
}
