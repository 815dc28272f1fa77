package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// The older forms keep working, but help shows them only under `lockstep help older`.

// olderVerb reports whether a verb serves only a file without the key clusters, or release 0.1 or 0.2.
func olderVerb(c *cobra.Command) bool {
	return slices.Contains([]string{"lockstep peer", "lockstep ledger move"}, c.CommandPath())
}

// olderFlag reports the same of a verb's flag.
func olderFlag(c *cobra.Command, f *pflag.Flag) bool {
	return c.Name() == "switch" && slices.Contains([]string{"back", "source-lost", "destination-lost"}, f.Name)
}

// hideOlder takes the older forms out of the help that is about to be printed.
func hideOlder(cmd *cobra.Command) {
	cmd.Aliases = nil
	cmd.Flags().VisitAll(func(f *pflag.Flag) { f.Hidden = f.Hidden || olderFlag(cmd, f) })
	for _, c := range cmd.Commands() {
		c.Hidden = c.Hidden || olderVerb(c)
	}
}

// olderTopic returns the help topic that lists the older forms among root's verbs.
func olderTopic(root *cobra.Command) *cobra.Command {
	var b strings.Builder
	b.WriteString(`A file with destination and a mirror's source, in place of clusters, keeps working. Its switch needs --mirror, and its
clusters are called source and destination. docs/how-to/two-parts.md describes it, and how to convert it.
`)
	for _, c := range verbsOf(root) {
		if olderVerb(c) {
			fmt.Fprintf(&b, "\n%s: %s.\n", c.CommandPath(), c.Short)
		}
		c.Flags().VisitAll(func(f *pflag.Flag) {
			if olderFlag(c, f) {
				fmt.Fprintf(&b, "\n%s --%s: %s.\n", c.CommandPath(), f.Name, f.Usage)
			}
		})
		if len(c.Aliases) > 0 {
			fmt.Fprintf(&b, "\n%s is also called %s.\n", c.CommandPath(), strings.Join(c.Aliases, " or "))
		}
	}
	return &cobra.Command{Use: "older", Short: "The verbs and flags of earlier releases", Long: strings.TrimSpace(b.String())}
}
