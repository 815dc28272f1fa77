package main

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// groupByTask sorts the verbs of --help by what a person wants to do, and begins with the usual ones.
func groupByTask(root *cobra.Command) {
	root.Example = `  # Run the proxy and the mirrors.
  lockstep serve --config lockstep.yaml
  # See whether you can fail over, and what it would cost.
  lockstep status
  # Move running clients without a loss.
  lockstep switch --mirror dc1
  # Let clients write here, with or without the source.
  lockstep failover --mirror dc1 --all`
	for _, task := range []struct {
		title string
		verbs []string
	}{
		{"Set up and run:", []string{"demo", "init", "check", "serve", "peer", "version"}},
		{"See how the mirrors are doing:", []string{"status", "list", "describe", "verify", "acls", "instances"}},
		{"Move clients, fail over and come back:", []string{"drill", "waves", "switch", "failover", "failback"}},
		{"Tidy up after a failover:", []string{"late", "diverged", "groups", "detach", "delete"}},
		{"Steer and repair mirroring:", []string{"pause", "resume", "recover", "recopy", "set", "forget", "ledger"}},
	} {
		root.AddGroup(&cobra.Group{ID: task.title, Title: task.title})
		for _, c := range root.Commands() {
			if slices.Contains(task.verbs, c.Name()) {
				c.GroupID = task.title
			}
		}
	}
	fitHelp(root)
}

// helpWidth is the width of help in a pipe, and the most on a terminal.
const helpWidth = 120

var (
	// softBreak matches a line break within a paragraph. An indented line keeps its break.
	softBreak = regexp.MustCompile(`(\S)\n(\S)`)
	// listedCommand matches a command's name and its description in a list, and the last line of the help.
	listedCommand = regexp.MustCompile(`(?m)^(  [a-z]+  +|Use )(.*)$`)
)

// fitHelp wraps descriptions and flags to the terminal.
func fitHelp(root *cobra.Command) {
	usage := root.UsageTemplate()
	root.SetHelpFunc(func(cmd *cobra.Command, _ []string) {
		width := min(cmp.Or(terminalWidth(cmd.OutOrStdout()), helpWidth), helpWidth)
		cmd.SetUsageTemplate(strings.ReplaceAll(usage, ".FlagUsages", fmt.Sprint(".FlagUsagesWrapped ", width)))
		about := softBreak.ReplaceAllString(cmp.Or(cmd.Long, cmd.Short), "$1 $2")
		rest := listedCommand.ReplaceAllStringFunc(cmd.UsageString(), func(line string) string {
			parts := listedCommand.FindStringSubmatch(line)
			return wrap(parts[1], parts[2], width)
		})
		fmt.Fprintf(verbatim(cmd.OutOrStdout()), "%s\n\n%s", fit(about, width), rest)
	})
}
