package cli

import (
	"errors"
	"net/url"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/control"
	"github.com/lockstep-kafka/lockstep/internal/plural"
)

func aclsCommand() *cobra.Command {
	var to adminFlags
	var mirror string
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "acls",
		Short: "Show the ACLs that a mirror would add or remove",
		Long: `Compare the source's ACLs that mirrors[].acls selects with the destination's. The command lists the rules that Lockstep
would add, remove, or hold back until a failover, and the rights that users would gain by a switch. It changes nothing, and also works
while acls.enabled is false.

` + exitCodes,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if mirror == "" {
				return &usageError{errors.New("name the mirror: --mirror")}
			}
			c, err := to.client(cmd)
			if err != nil {
				return err
			}
			var got control.ACLDiff
			if err := c.Get(cmd.Context(), "/v1/acls", url.Values{"mirror": {mirror}}, &got); err != nil {
				return err
			}
			if asJSON {
				return printJSON(cmd.OutOrStdout(), got)
			}
			var rows []table.Row
			for _, x := range []struct {
				what  string
				rules []string
			}{{"add", got.Add}, {"remove", got.Remove}, {"held back", got.HeldBack}, {"not copied", got.NotCopied}, {"gain", got.Gains}} {
				for _, r := range x.rules {
					rows = append(rows, table.Row{x.what, r})
				}
			}
			result := "The destination's ACLs differ from the source's"
			if len(rows) == 0 {
				result = "The destination has the ACLs that the mirror selects"
			}
			a := newOutput(cmd, "%s: %d to add, %d to remove, %d held back, %d in step.",
				result, len(got.Add), len(got.Remove), len(got.HeldBack), got.InSync)
			a.table(table.Row{"", "rule"}, rows, 2)
			switch {
			case !got.Enabled:
				a.printf("Lockstep changes no ACLs, because acls.enabled is false.")
			case got.DryRun:
				a.printf("Lockstep changes no ACLs, because acls.dry_run is true.")
			}
			for _, p := range got.Problems {
				icon := iconWarning
				if p.Blocks {
					icon = iconBad
				}
				a.entry(icon, a.commands.Sprintf("%s: %s: %s", p.Title, p.Cause, p.ToDo()))
			}
			if got.NotUnderstood > 0 {
				a.entry(iconWarning, "This release doesn't know the kind of "+plural.Of(got.NotUnderstood, "rule")+", and skips that")
			}
			if got.SourceError != "" {
				a.entry(iconWarning, "The source's ACLs can't be read now, so the last known ones were compared: "+got.SourceError)
			}
			return a.flush()
		},
	}
	to.register(cmd)
	cmd.Flags().StringVarP(&mirror, "mirror", "m", "", "the mirror")
	jsonFlag(cmd, &asJSON)
	wideFlag(cmd)
	return cmd
}
