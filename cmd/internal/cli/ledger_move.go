package cli

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/ledger/restore"
	"github.com/lockstep-kafka/lockstep/internal/version"
)

// ledgerMoveTimeout is how long `ledger move` waits for the instances to notice that the ledger is moving to another topic, and for their
// leases to expire.
const ledgerMoveTimeout = 2 * time.Minute

func ledgerMoveCommand() *cobra.Command {
	var path string
	var asJSON bool
	cmd := &cobra.Command{
		Use: "move", Short: "Rename a ledger that an earlier release has made, before the brokers claim its name", Args: cobra.NoArgs,
		Long: `Move the ledger from the topic __mirror_state, whose name Kafka plans to use itself, to __lockstep_ledger. Instances of
this release may run. Clients of mirror topics then get retriable errors for about 20 s. Earlier releases can't use the
ledger afterwards, neither here nor from the other cluster. If the command is interrupted, run it again. At two sites, it
takes the ledgers of both clusters in turn, unless --cluster names one.

Exit codes: 0 done or nothing to do, 1 failed, 2 wrong usage.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			clusters, err := clustersOfMove(cmd, path)
			if err != nil {
				return err
			}
			anyMoved := false
			for _, cluster := range clusters {
				invocationOf(cmd.Context()).cluster = cluster
				moved, err := moveLedger(cmd, path)
				anyMoved = anyMoved || moved
				switch {
				case err != nil:
					return err
				case asJSON:
				case moved:
					fmt.Fprintf(cmd.OutOrStdout(), "The ledger is now the topic %s.\n", ledger.Topic)
				default:
					fmt.Fprintf(cmd.OutOrStdout(), "Nothing to move: the destination has no ledger named %s.\n", ledger.FormerTopic)
				}
			}
			if asJSON {
				return printJSON(cmd.OutOrStdout(), map[string]bool{"moved": anyMoved})
			}
			return nil
		},
	}
	configFlag(cmd, &path)
	jsonFlag(cmd, &asJSON)
	return cmd
}

// clustersOfMove returns the clusters whose ledger topics `ledger move` must rename, as values of --cluster. If both clusters have a ledger
// and --cluster is not given, it returns both. The reason is that operators run the command when an error message tells them to, and that
// message may be about either cluster.
func clustersOfMove(cmd *cobra.Command, path string) ([]string, error) {
	c, err := config.Load(path)
	if err != nil {
		return nil, err
	}
	given := invocationOf(cmd.Context()).cluster
	if given != "" || !c.TwoWay() {
		return []string{given}, nil
	}
	names := c.ClusterNames()
	return names[:], nil
}

func moveLedger(cmd *cobra.Command, path string) (moved bool, _ error) {
	c, dest, err := (&partitionFlags{config: path, defaultCluster: noDefaultCluster}).load(cmd.Context())
	if err != nil {
		return false, err
	}
	m := restore.Mover{
		Destination: dest, Replicas: c.Destination.LedgerReplicationFactor, Release: version.String(), WaitTimeout: ledgerMoveTimeout,
		Progress: func(step string) { fmt.Fprintln(cmd.ErrOrStderr(), step) },
	}
	return m.Move(cmd.Context())
}
