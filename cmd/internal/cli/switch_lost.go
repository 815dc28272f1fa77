package cli

import (
	"context"
	"net/url"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/switchover"
)

// lostCheckTimeout limits how long `switch --lost` is delayed by checking whether the lost cluster still responds.
const lostCheckTimeout = 2 * time.Second

// confirmLost prompts the operator for confirmation if the cluster that --lost declares lost still responds. If that check fails, the
// failover goes ahead, because a failed check must not block it. The switch request itself reports any mistake in the flags.
func (v *switchFlags) confirmLost(cmd *cobra.Command, c *admin.Client) error {
	if !v.req.SourceLost && !v.req.DestinationLost {
		// A planned switch declares no cluster lost, so there is nothing to confirm.
		return nil
	}
	if v.json || !isInteractive(cmd) {
		// A script runs the command, and no person could reply.
		return nil
	}
	query := url.Values{"mirror": {v.req.Mirror}, "to": {v.req.To}, "source_lost": {"true"}}
	if v.req.DestinationLost { // In a configuration with the key `clusters`, the first cluster may be named "source".
		query.Set("to", epoch.SideSource.String())
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), lostCheckTimeout)
	defer cancel()
	var check switchover.Check
	_ = c.Get(ctx, switchover.PathCheck, query, &check) // After an error, check has no gates, so no prompt is shown.
	i := slices.IndexFunc(check.Gates, func(g switchover.Gate) bool { return g.LostClusterResponds })
	if i < 0 {
		return nil
	}
	invocationOf(cmd.Context()).direction = check.Direction
	a := newOutput(cmd, "The source still answers. A failover leaves behind the records that are not mirrored yet, and aborts open transactions.")
	a.commands.Add(check.Gates[i].Commands...)
	a.printf("%s", withFullStop(check.Gates[i].Remedy))
	if err := a.flush(); err != nil {
		return err
	}
	return confirm(cmd, "Fail over all the same?")
}
