package cli

import (
	"fmt"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/cmd/internal/verbs/check"
	"github.com/lockstep-kafka/lockstep/internal/config"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

func checkCommand() *cobra.Command {
	var path string
	var asJSON, offline bool
	cmd := &cobra.Command{
		Use:   "check",
		Short: "Test a configuration against both clusters",
		Long: `Validate a configuration, connect to both clusters, and say what is missing: reachability, credentials, rights,
versions, limits that would reject records, and whether the destination keeps a batch as Lockstep writes it (one batch in a
topic of its own). Before a long fill for same_offsets, it fills that topic for a few seconds to measure the brokers.
Once an instance runs, it also connects to the address that clients are told for each broker.
--wide adds what has passed, and the disk, CPU and memory that the mirrors will need. Exit code 1 when something must be
changed first.

It also names each mirrored topic that the file would open for writes. A running Lockstep reads its file as soon as it
is saved, so check a copy first.

With --offline only the file is validated and no connection is opened, which suits CI. Secrets and certificates that
are missing on this machine are then warnings.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := config.Load(path)
			if err != nil {
				return err
			}
			var findings []check.Finding
			if offline {
				findings = check.Offline(c)
			} else {
				findings = check.Run(cmd.Context(), c)
			}
			if asJSON {
				err = printJSON(cmd.OutOrStdout(), findings)
			} else {
				err = printFindings(cmd, findings, offline)
			}
			if err != nil {
				return err
			}
			if check.Failed(findings) {
				return &reportedError{code: 1}
			}
			return nil
		},
	}
	configFlag(cmd, &path)
	jsonFlag(cmd, &asJSON)
	wideFlag(cmd)
	cmd.Flags().BoolVar(&offline, "offline", false, "validate the file without connecting to a cluster")
	return cmd
}

func printFindings(cmd *cobra.Command, findings []check.Finding, offline bool) error {
	var rows []table.Row
	var unknowns []string
	var commands problem.Commands
	texts := map[check.Level][]string{}
	for _, f := range findings {
		if f.What == "stamp" {
			// Show the finding "stamp" under a plainer name. The JSON output keeps "stamp", because earlier releases use that name.
			f.What = "test batch"
		}
		if f.Unknown != "" {
			unknowns = append(unknowns, f.Unknown)
		}
		commands.Add(f.Commands...)
		rows = append(rows, table.Row{f.Level, f.Where, f.What, f.Detail})
		texts[f.Level] = append(texts[f.Level], fmt.Sprintf("%s, %s: %s", f.Where, f.What, f.Brief))
	}
	result := "Ready to serve: the configuration fits the clusters" + problem.UnknownsSuffix(unknowns)
	switch failed := len(texts[check.Fail]); {
	case failed > 0:
		result = "Not ready to serve: " + plural.Of(failed, "thing") + " must be changed first"
	case offline:
		result = "The file is valid; no cluster was asked"
	}
	if n := len(texts[check.Warn]); n > 0 {
		result += "; see " + plural.Of(n, "warning")
	}
	a := newOutput(cmd, "%s.", result)
	a.commands.Add(commands...)
	if a.wide {
		a.table(table.Row{"", "where", "what", "found"}, rows, 4)
		return a.flush()
	}
	a.list(iconBad, texts[check.Fail])
	a.list(iconWarning, texts[check.Warn])
	if !offline {
		a.wideHint("what has passed, and the disk, CPU and memory needed")
	}
	return a.flush()
}
