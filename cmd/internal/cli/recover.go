package cli

import (
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
)

func recoverCommand() *cobra.Command {
	v := &stateCommand{successText: "Recovered: nothing is FAILED in %s."}
	cmd := v.command(control.Recover, "Try FAILED partitions again",
		"Try FAILED partitions again after you have removed the cause. Each returns to its previous state, and its count of retries\n"+
			"begins at 0.\nPartitions that are not FAILED are left alone.")
	cmd.Flags().BoolVar(&v.req.DiscardLocal, "discard-local", false,
		"follow a source that has lost much at once: give up those records, and with --all its groups and ACLs too")
	return cmd
}
