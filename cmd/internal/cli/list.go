package cli

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/control/admin"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

func listCommand() *cobra.Command {
	var to adminFlags
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the mirrors of a running Lockstep",
		Long:  "List the configured mirrors, and any other mirror that still has partitions in the ledger.\n\n" + exitCodes,
		Args:  cobra.NoArgs,
		RunE: to.withClient(func(cmd *cobra.Command, c *admin.Client, _ []string) error {
			var got struct {
				Mirrors []control.MirrorStatus `json:"mirrors"`
			}
			if err := c.Get(cmd.Context(), "/v1/mirrors", nil, &got); err != nil {
				return err
			}
			if asJSON {
				return printJSON(cmd.OutOrStdout(), got)
			}
			topics := 0
			partitions := 0
			waves := 0
			for i := range got.Mirrors {
				topics = topics + got.Mirrors[i].Topics
				partitions = partitions + got.Mirrors[i].Partitions
				if got.Mirrors[i].WaveOf != "" {
					waves++
				}
			}
			has := plural.Of(len(got.Mirrors)-waves, "mirror")
			if waves > 0 {
				has += " and " + plural.Of(waves, "wave")
			}
			a := newOutput(cmd, "Lockstep has %s, with %s of %s.", has, plural.Of(partitions, "partition"), plural.Of(topics, "topic"))
			addMirrors(a, got.Mirrors)
			return a.flush()
		}),
	}
	to.register(cmd)
	jsonFlag(cmd, &asJSON)
	wideFlag(cmd)
	return cmd
}

func addMirrors(a *textOutput, ms []control.MirrorStatus) {
	var remarks remarkList
	rows := make([]table.Row, 0, len(ms))
	for _, m := range ms {
		source := m.Source
		if source == "" {
			source = "cluster " + m.Cluster
		}
		name := "mirror " + m.Name
		if m.WaveOf != "" {
			name = "wave " + m.Name
			source = "a wave of " + m.WaveOf
		}
		var details []string
		if m.SourceUnreachableSince != nil {
			details = append(details, "the source has been unreachable since "+utc(*m.SourceUnreachableSince)+": "+m.SourceError)
		}
		if m.Deleted {
			details = append(details, "deleted")
		}
		if !m.Declared {
			details = append(details, "not in this instance's configuration")
		}
		if m.UncleanLeaderElection && a.wide {
			details = append(details, "unclean elections supported")
		}
		for _, id := range slices.Sorted(maps.Keys(m.ConfiguredDifferently)) {
			details = append(details,
				fmt.Sprintf("instance %s has other settings: %s", id, strings.Join(m.ConfiguredDifferently[id], ", ")))
		}
		remarks.add(name, strings.Join(details, "; "))
		rows = append(rows, table.Row{
			m.Name, source, m.Topics, m.Partitions, formatStates(m.States), mirrorLag(m), strings.Join(details, "; "),
		})
	}
	header := table.Row{"mirror", "source", "topics", "partitions", "states", "lag", "notes"}
	if a.wide {
		a.table(header, rows, 2, 7)
		return
	}
	short := []int{0, 1, 2, 4, 5}
	a.wholeTable(columns(header, short), columnsOf(rows, short), 2, 4)
	a.listRemarks(iconWarning, remarks)
}

// mirrorLag formats a mirror's lag. If the lag of some partitions is unknown, the text says so.
func mirrorLag(m control.MirrorStatus) string {
	switch {
	case m.Unmeasured == 0:
		return num(m.Lag)
	case m.Lag < 0:
		return unknown
	}
	return fmt.Sprintf("%d, unknown for %d", m.Lag, m.Unmeasured)
}

// formatStates formats the number of partitions in each state, as in "1 FAILED, 2 MIRRORING".
func formatStates(m map[ledger.State]int) string {
	var out []string
	for _, s := range slices.Sorted(maps.Keys(m)) {
		out = append(out, fmt.Sprintf("%d %s", m[s], s))
	}
	return strings.Join(out, ", ")
}
