package cli

import (
	"fmt"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

func instancesCommand() *cobra.Command {
	var to adminFlags
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "instances",
		Short: "List the Lockstep processes of this destination",
		Long: "List the instances, and the partitions that wait for one. " +
			"--wide adds until when each counts as live, and how many records\nof the ledger it has yet to read.\n\n" + exitCodes,
		Args: cobra.NoArgs,
		RunE: to.withClient(func(cmd *cobra.Command, c *admin.Client, _ []string) error {
			var got struct {
				Instances []control.Instance `json:"instances"`
			}
			if err := c.Get(cmd.Context(), "/v1/instances", nil, &got); err != nil {
				return err
			}
			if asJSON {
				return printJSON(cmd.OutOrStdout(), got)
			}
			gone := 0
			for _, i := range got.Instances {
				if !i.Live {
					gone++
				}
			}
			a := newOutput(cmd, "Lockstep has %s: %d live, %d gone.",
				plural.Of(len(got.Instances), "instance"), len(got.Instances)-gone, gone)
			addInstances(a, got.Instances)
			return a.flush()
		}),
	}
	to.register(cmd)
	jsonFlag(cmd, &asJSON)
	wideFlag(cmd)
	return cmd
}

func addInstances(a *textOutput, is []control.Instance) {
	var rows []table.Row
	var waits []string
	for _, i := range is {
		name, state := i.ID, "live"
		if !i.Live {
			state = "gone"
		}
		if i.Self {
			name += " (answers this)"
		}
		rows = append(rows, table.Row{name, state, i.Address, i.Version, utc(i.Lease), formatLedgerLag(i.Behind)})
		awaited := strings.Join(i.Awaited, ", ")
		if i.AwaitedCount > 0 {
			if more := i.AwaitedCount - len(i.Awaited); more > 0 {
				awaited += fmt.Sprintf(" and %d more", more)
			}
			waits = append(waits, fmt.Sprintf("Instance %s holds up %s", i.ID, awaited))
		}
	}
	header := table.Row{"instance", "state", "admin address", "version", "live until", "unread in the ledger"}
	short := []int{0, 1, 2, 3}
	if !a.wide {
		header = columns(header, short)
		rows = columnsOf(rows, short)
	}
	a.wholeTable(header, rows, 4)
	a.list(iconWarning, waits)
}

// formatLedgerLag formats how far an instance is behind in reading the ledger. Each instance confirms in the ledger which partition states
// it has read. The argument is the number of states that the instance has not confirmed yet. It is negative before the instance's first
// confirmation.
func formatLedgerLag(states int64) string {
	switch {
	case states < 0:
		return "all of it"
	case states == 0:
		return "nothing"
	}
	return "the state of " + plural.Of(states, "partition")
}
