package cli

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// helpSection is a section of `lockstep --help`: a heading, and the commands that are listed below the heading.
type helpSection struct {
	title string
	verbs []string
}

// helpSections returns the sections of the help in order. The first section lists the commands that appear in the manual's two guides, for
// migration and for disaster recovery.
func helpSections() []helpSection {
	return []helpSection{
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

// setUpHelp prepares the root command's help. It adds the examples, and groups the commands by what the user wants to do.
func setUpHelp(root *cobra.Command) {
	root.Example = `  # Write the configuration, and run Lockstep.
  lockstep init --standby --source a-1:9092 --destination b-1:9092
  lockstep serve
  # See whether you can fail over, and what it would cost.
  lockstep status
  # Move running clients without a loss.
  lockstep switch --to standby
  # Fail over when the primary is gone.
  lockstep switch --to standby --lost`
	for _, section := range helpSections() {
		root.AddGroup(&cobra.Group{ID: section.title, Title: section.title})
		for _, c := range root.Commands() {
			if slices.Contains(section.verbs, c.Name()) {
				c.GroupID = section.title
			}
		}
	}
	root.AddCommand(legacyHelpTopic(root))
	wrapHelp(root)
}

// helpWidth is the maximum width of the help on a terminal. It is also the width of the help if the output is not a terminal.
const helpWidth = 120

var (
	// softBreak matches a line break within a paragraph. It doesn't match the break before an indented line, so that break is kept.
	softBreak = regexp.MustCompile(`(\S)\n(\S)`)
	// listedCommand matches a line in the help's list of commands, and captures the command's name and description. It also matches the
	// help's last line, which begins with "Use".
	listedCommand = regexp.MustCompile(`(?m)^(  [a-z]+  +|Use )(.*)$`)
)

// wrapHelp makes the help wrap the descriptions of commands and flags to the terminal's width.
func wrapHelp(root *cobra.Command) {
	usage := root.UsageTemplate()
	root.SetHelpFunc(func(cmd *cobra.Command, _ []string) {
		hideLegacy(cmd)
		width := min(cmp.Or(terminalWidth(cmd.OutOrStdout()), helpWidth), helpWidth)
		cmd.SetUsageTemplate(strings.ReplaceAll(usage, ".FlagUsages", fmt.Sprint(".FlagUsagesWrapped ", width)))
		about := softBreak.ReplaceAllString(cmp.Or(cmd.Long, cmd.Short), "$1 $2")
		if cmd.IsAdditionalHelpTopicCommand() {
			fmt.Fprintln(verbatim(cmd.OutOrStdout()), wrapLines(about, width))
			return
		}
		rest := listedCommand.ReplaceAllStringFunc(cmd.UsageString(), func(line string) string {
			parts := listedCommand.FindStringSubmatch(line)
			return wrap(parts[1], parts[2], width)
		})
		fmt.Fprintf(verbatim(cmd.OutOrStdout()), "%s\n\n%s", wrapLines(about, width), rest)
	})
}
