package cli

import (
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

func forgetCommand() *cobra.Command {
	var to adminFlags
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "forget INSTANCE",
		Short: "Remove an instance that is gone for good",
		Long: `Remove the registration of an instance that will not come back, so that switches, failbacks and recoveries no longer wait for it.
Lockstep does that by itself after 90 s, except for instances of earlier releases, for the fronts of a source without a ledger, and
while a cluster is down. The command is refused until 30 s after the instance's lease has ended. If the instance does come back, it
registers again.

` + exitCodes,
		Args: cobra.ExactArgs(1),
		RunE: to.withClient(func(cmd *cobra.Command, c *admin.Client, args []string) error {
			var got control.Instance
			if err := c.Post(cmd.Context(), "/v1/instances/forget", control.ForgetRequest{Instance: args[0]}, &got); err != nil {
				return err
			}
			if asJSON {
				return printJSON(cmd.OutOrStdout(), got)
			}
			return newOutput(cmd, "Instance %s is forgotten; %s waited for it.", got.ID, plural.Of(got.AwaitedCount, "partition")).flush()
		}),
	}
	to.register(cmd)
	jsonFlag(cmd, &asJSON)
	return cmd
}
