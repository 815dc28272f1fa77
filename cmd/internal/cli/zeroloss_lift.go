package cli

import (
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/switchover/sites"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss/enforcer"
)

func liftCommand() *cobra.Command {
	var to adminFlags
	var req enforcer.LiftRequest
	var atLeast time.Duration
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "lift",
		Short: "Let the clients of protected topics go on without the other cluster",
		Example: `  lockstep lift
  lockstep lift --for 2h
  lockstep lift --end`,
		Long: `Lift the hold of zero_loss, so that clients no longer wait for the other cluster. No client moves, and only the cluster with
the clients must answer. Until the lift has ended, the loss of that cluster can take acknowledged records along.

A lift outlasts restarts, and ends by itself when the other cluster has caught up. Before planned maintenance, give --for.

Exit codes: 0 done, 1 failed or refused, 2 wrong usage.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cmd.Flags().Changed("for") && atLeast < time.Second {
				return &usageError{errors.New("--for must be at least 1s")}
			}
			c, err := to.client(cmd)
			if err != nil {
				return err
			}
			req.ForMillis = atLeast.Milliseconds()
			req.By = userAtHost()
			var r enforcer.LiftReport
			switch err := c.Post(cmd.Context(), enforcer.PathLift, req, &r); {
			case errors.Is(err, admin.ErrNoRoute):
				return problem.Errorf("that instance runs an earlier release: name another with --admin, or run the command that %s gives (%w)",
					problem.Run("status"), err)
			case err != nil:
				return err
			case asJSON:
				return printJSON(cmd.OutOrStdout(), r)
			}
			return liftOutput(cmd, &r, req.End).flush()
		},
	}
	to.register(cmd)
	cmd.Flags().DurationVar(&atLeast, "for", 0, "stay lifted for at least this long, also while the other cluster follows")
	cmd.Flags().BoolVar(&req.End, "end", false, "end a lift that was given with --for, as soon as the other cluster has caught up")
	cmd.MarkFlagsMutuallyExclusive("for", "end")
	jsonFlag(cmd, &asJSON)
	return cmd
}

func liftOutput(cmd *cobra.Command, r *enforcer.LiftReport, ended bool) *textOutput {
	a := newOutput(cmd, "")
	for _, c := range r.Clusters {
		switch {
		case ended && c.Lifted:
			a.printf("Ending: the topics on %s are protected again when %s has caught up. %s says when that is.",
				c.Name, c.Other, problem.Run("status"))
		case ended:
			a.printf("The hold on %s is not lifted.", c.Name)
		default:
			addLifted(a, c)
		}
	}
	a.list(iconBad, r.Failed)
	return a
}

func addLifted(a *textOutput, c enforcer.LiftedCluster) {
	a.printf("Lifted: the clients on %s go on without %s. If %[1]s is lost now, it can take acknowledged records along.", c.Name, c.Other)
	switch {
	case !c.Until.IsZero():
		a.printf("Protection returns after %s, when %s has caught up. %s brings it back earlier.",
			utc(c.Until), c.Other, problem.Run("lift --end"))
	case c.OtherResponds:
		a.entry(iconWarning, a.commands.Sprintf("Cluster %s answers, "+
			"so the lift ends within seconds for each partition whose copy goes on. Before maintenance, run %s",
			c.Other, problem.Run("lift --for 2h")))
	default:
		a.printf("Protection returns by itself when %s has caught up.", c.Other)
	}
	if !c.OtherResponds {
		a.entry(iconWarning, enforcer.FailoverWarning(sites.Direction{From: c.Name, To: c.Other})+
			" In that case, take this site out of the clients' address")
	}
}
