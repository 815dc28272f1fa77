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

// lostCheckTimeout limits the check whether a cluster that is declared lost still responds. That check delays `switch --lost`.
const lostCheckTimeout = 2 * time.Second

// confirmLost checks whether the cluster that --lost declares lost still responds, and if so prompts the operator for confirmation. An
// error in the check is ignored, because it must not block a failover. If the error comes from a wrong flag, the switch request will report
// it.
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
	if v.req.DestinationLost {
		// The destination is lost, so check a switch to the cluster called "source". This also works with the configuration key `clusters`,
		// if the first cluster has that name.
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
