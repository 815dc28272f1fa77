package main

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
)

func TestHelpIsGroupedByTask(t *testing.T) {
	out, code := runCLI(t, "--help")
	require.Zero(t, code)
	require.Regexp(t, `(?s)Examples:.*Set up and run:\n  check .*fail over and come back:\n  drill .*\n  failback .*\n  failover .*\n  switch `, out)
	require.NotRegexp(t, `\n  (stop|start) `, out)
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
	walk(root())
}
