package cli

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// task is a heading of the help, with its verbs.
type task struct {
	title string
	verbs []string
}

// tasks begin with the verbs that the two guides need.
func tasks() []task {
	return []task{
		{"The verbs of the guides:", []string{"init", "check", "serve", "status", "switch", "failback", "diverged", "detach"}},
		{"Try and rehearse:", []string{"demo", "drill", "waves", "verify"}},
		{"Look closer:", []string{"list", "describe", "acls", "instances", "version"}},
		{
			"Steer and repair:", []string{
				"pause", "resume", "lift", "recover", "recopy", "set", "forget", "ledger", "groups", "failover", "late", "delete", "peer",
			},
		},
	}
}

// groupByTask sorts the verbs of --help by what a person wants to do.
func groupByTask(root *cobra.Command) {
	root.Example = `  # Write the configuration, and run Lockstep.
  lockstep init --standby --source a-1:9092 --destination b-1:9092
  lockstep serve
  # See whether you can fail over, and what it would cost.
  lockstep status
  # Move running clients without a loss.
  lockstep switch --to standby
  # Fail over when the primary is gone.
  lockstep switch --to standby --lost`
	for _, task := range tasks() {
		root.AddGroup(&cobra.Group{ID: task.title, Title: task.title})
		for _, c := range root.Commands() {
			if slices.Contains(task.verbs, c.Name()) {
				c.GroupID = task.title
			}
		}
	}
	root.AddCommand(olderTopic(root))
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
		hideOlder(cmd)
		width := min(cmp.Or(terminalWidth(cmd.OutOrStdout()), helpWidth), helpWidth)
		cmd.SetUsageTemplate(strings.ReplaceAll(usage, ".FlagUsages", fmt.Sprint(".FlagUsagesWrapped ", width)))
		about := softBreak.ReplaceAllString(cmp.Or(cmd.Long, cmd.Short), "$1 $2")
		if cmd.IsAdditionalHelpTopicCommand() {
			fmt.Fprintln(verbatim(cmd.OutOrStdout()), fit(about, width))
			return
		}
		rest := listedCommand.ReplaceAllStringFunc(cmd.UsageString(), func(line string) string {
			parts := listedCommand.FindStringSubmatch(line)
			return wrap(parts[1], parts[2], width)
		})
		fmt.Fprintf(verbatim(cmd.OutOrStdout()), "%s\n\n%s", fit(about, width), rest)
	})
}
