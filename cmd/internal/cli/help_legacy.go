package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// The commands, flags and aliases of earlier releases still work, but only `lockstep help older` shows them.

// isLegacyCommand reports whether a command is needed only for release 0.1 or 0.2, or for a configuration file without the key `clusters`.
func isLegacyCommand(c *cobra.Command) bool {
	return slices.Contains([]string{"lockstep peer", "lockstep ledger move"}, c.CommandPath())
}

// isLegacyFlag reports whether a flag is needed only for release 0.1 or 0.2, or for a configuration file without the key `clusters`.
func isLegacyFlag(c *cobra.Command, f *pflag.Flag) bool {
	return c.Name() == "switch" && slices.Contains([]string{"back", "source-lost", "destination-lost"}, f.Name)
}

// hideLegacy hides the legacy subcommands, flags and aliases of cmd, just before the help of cmd is printed.
func hideLegacy(cmd *cobra.Command) {
	cmd.Aliases = nil
	cmd.Flags().VisitAll(func(f *pflag.Flag) { f.Hidden = f.Hidden || isLegacyFlag(cmd, f) })
	for _, c := range cmd.Commands() {
		c.Hidden = c.Hidden || isLegacyCommand(c)
	}
}

// legacyHelpTopic returns the help topic `older`, which lists the legacy commands, flags and aliases.
func legacyHelpTopic(root *cobra.Command) *cobra.Command {
	var b strings.Builder
	b.WriteString(`A file with destination and a mirror's source, in place of clusters, keeps working. Its switch needs --mirror, and its
clusters are called source and destination. docs/how-to/two-parts.md describes it, and how to convert it.
`)
	for _, c := range runnableCommands(root) {
		if isLegacyCommand(c) {
			fmt.Fprintf(&b, "\n%s: %s.\n", c.CommandPath(), c.Short)
		}
		c.Flags().VisitAll(func(f *pflag.Flag) {
			if isLegacyFlag(c, f) {
				fmt.Fprintf(&b, "\n%s --%s: %s.\n", c.CommandPath(), f.Name, f.Usage)
			}
		})
		if len(c.Aliases) > 0 {
			fmt.Fprintf(&b, "\n%s is also called %s.\n", c.CommandPath(), strings.Join(c.Aliases, " or "))
		}
	}
	return &cobra.Command{Use: "older", Short: "The verbs and flags of earlier releases", Long: strings.TrimSpace(b.String())}
}
