package cli

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
)

func TestHelpIsGroupedByTask(t *testing.T) {
	out, code := runCLI(t, "--help")
	require.Zero(t, code)
	require.Regexp(t, `\n\nThe verbs of the guides:\n(  (check|detach|diverged|failback|init|serve|status|switch) .*\n){8}\nTry`, out)
	require.Contains(t, out, "lockstep switch --to standby --lost")
}

func TestHelpShowsTheOlderFormsOnlyOnRequest(t *testing.T) {
	older, code := runCLI(t, "help", "older")
	require.Zero(t, code)
	for verb, forms := range map[string][]string{
		"": {"peer"}, "ledger": {"move"}, "switch": {"--back", "--source-lost", "--destination-lost"}, "failover": {"promote"},
	} {
		out, code := runCLI(t, append(strings.Fields(verb), "--help")...)
		require.Zero(t, code)
		for _, form := range forms {
			require.NotContains(t, out, " "+form)
			require.Contains(t, older, " "+form)
		}
	}
	out, code := runCLI(t, "peer", "--help")
	require.Zero(t, code)
	require.Contains(t, out, "--address")
}

func TestHelpFitsTheTerminal(t *testing.T) {
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		out, code := onScreen(t, 80, append(strings.Fields(c.CommandPath())[1:], "--help")...)
		require.Zero(t, code)
		requireFits(t, out, 80)
		for _, sub := range c.Commands() {
			walk(sub)
		}
	}
	walk(rootCommand())
}
