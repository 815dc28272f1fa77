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

// lostCheckWait is how long the question may hold a failover up.
const lostCheckWait = 2 * time.Second

// confirmLost asks a person before a failover from a cluster that answers. A check that fails must not stand in the way of a
// failover, and the request itself names any mistake.
func (v *switchVerb) confirmLost(cmd *cobra.Command, c *admin.Client) error {
	if !v.req.SourceLost && !v.req.DestinationLost {
		// A planned switch declares no cluster lost, so there is nothing to confirm.
		return nil
	}
	if v.json || !canAsk(cmd) {
		// A script runs the command, and no person could reply.
		return nil
	}
	query := url.Values{"mirror": {v.req.Mirror}, "to": {v.req.To}, "source_lost": {"true"}}
	if v.req.DestinationLost { // with the key clusters, the first one may have this name
		query.Set("to", epoch.SideSource.String())
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), lostCheckWait)
	defer cancel()
	var check switchover.Check
	_ = c.Get(ctx, switchover.PathCheck, query, &check) // it has no gates then
	i := slices.IndexFunc(check.Gates, func(g switchover.Gate) bool { return g.LostClusterResponds })
	if i < 0 {
		return nil
	}
	sittingOf(cmd.Context()).way = check.Direction
	a := newAnswer(cmd, "The source still answers. A failover leaves behind the records that are not mirrored yet, and aborts open transactions.")
	a.commands.Add(check.Gates[i].Commands...)
	a.say("%s", withFullStop(check.Gates[i].Remedy))
	if err := a.print(); err != nil {
		return err
	}
	return confirm(cmd, "Fail over all the same?")
}
