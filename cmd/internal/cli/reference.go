package cli

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// referenceCommand returns the hidden command that prints the Markdown source of the man page. With --brief, the command prints
// docs/reference/cli.md instead, which is how `make docs` generates that page.
func referenceCommand() *cobra.Command {
	var short bool
	cmd := &cobra.Command{
		Use: "reference", Short: "Print the command-line reference as Markdown", Hidden: true, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			page := reference
			if short {
				page = briefReference
			}
			_, err := fmt.Fprint(cmd.OutOrStdout(), page(cmd.Root()))
			return err
		},
	}
	cmd.Flags().BoolVar(&short, "brief", false, "leave out the descriptions and the older forms, and name the common flags once")
	return cmd
}

const conventions = exitCodes + `

Each command begins with its result, and then lists what needs attention: a cross marks what is serious, and ! a warning.
Scripts should use ` + "`--json`" + `. Progress goes to standard error.

Most commands ask any running instance. A change is stored in the ledger, so it goes on when the command
line or that instance is gone. Running the same command again waits for it.
`

// runnableCommands returns the commands below c that can be run, at any depth. It skips hidden commands, help and completion.
func runnableCommands(c *cobra.Command) (all []*cobra.Command) {
	for _, sub := range c.Commands() {
		if sub.Hidden || sub.Name() == "help" || sub.Name() == "completion" {
			continue
		}
		if sub.Runnable() {
			all = append(all, sub)
		}
		all = append(all, runnableCommands(sub)...)
	}
	return all
}

// flagsOf returns the flags of c that the command-line reference lists.
func flagsOf(c *cobra.Command) (all []*pflag.Flag) {
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if f.Name != "help" && !f.Hidden {
			all = append(all, f)
		}
	})
	return all
}

// formatFlag returns a flag's names and its default value, in Markdown.
func formatFlag(f *pflag.Flag) (name, def string) {
	name = "`--" + f.Name + "`"
	if f.Shorthand != "" {
		name = "`-" + f.Shorthand + "`, " + name
	}
	if f.DefValue != "" && f.DefValue != "[]" && f.DefValue != "false" {
		def = "`" + f.DefValue + "`"
	}
	return name, def
}

// commonFlagThreshold applies to the brief command-line reference. A flag that at least this many commands share is listed only once, under
// "Common flags".
const commonFlagThreshold = 5

// briefReference returns the manual's command-line reference. The page describes each command in one line, followed by the flags and exit
// codes that are specific to the command.
func briefReference(root *cobra.Command) string {
	line := func(f *pflag.Flag) string {
		name, def := formatFlag(f)
		if def != "" {
			name += " (" + def + ")"
		}
		return "- " + name + ": " + f.Usage + "\n"
	}
	all := slices.DeleteFunc(runnableCommands(root), isLegacyCommand)
	users := map[string]int{}
	for _, c := range all {
		for _, f := range flagsOf(c) {
			users[line(f)]++
		}
	}
	var own strings.Builder
	common := map[string]string{}
	for _, c := range all {
		fmt.Fprintf(&own, "\n## %s\n\n%s.\n", c.CommandPath(), c.Short)
		_, codes, ok := strings.Cut(c.Long, "Exit codes:")
		hasOwnCodes := ok && !strings.Contains(c.Long, exitCodes) && !strings.HasSuffix(codes, ", 2 wrong usage.")
		if hasOwnCodes {
			own.WriteString("Exit codes:" + codes + "\n")
		}
		gap := "\n"
		for _, f := range flagsOf(c) {
			switch text := line(f); {
			case users[text] >= commonFlagThreshold:
				common[f.Name] = text
			case !isLegacyFlag(c, f):
				own.WriteString(gap + text)
				gap = ""
			}
		}
	}
	var b strings.Builder
	b.WriteString("# Command-line reference\n\n`make docs` writes this page. " +
		"`lockstep VERB --help` and `man lockstep` describe each verb in full.\n\n" +
		conventions + "\n## Common flags\n\nEach verb takes those that apply to it.\n\n")
	for _, name := range slices.Sorted(maps.Keys(common)) {
		b.WriteString(common[name])
	}
	return b.String() + own.String()
}

// reference returns the Markdown for every command and its flags.
func reference(root *cobra.Command) string {
	var b strings.Builder
	b.WriteString("# Command-line reference\n\n" + conventions + "\n| command | what it does |\n|---|---|\n")
	all := runnableCommands(root)
	for _, c := range all {
		fmt.Fprintf(&b, "| [`%s`](#%s) | %s |\n", c.CommandPath(), strings.ReplaceAll(c.CommandPath(), " ", "-"), c.Short)
	}
	for _, c := range all {
		long := c.Long
		if long == "" {
			long = c.Short + "."
		}
		long = strings.TrimSpace(strings.ReplaceAll(long, exitCodes, ""))
		if len(c.Aliases) > 0 {
			long += "\n\nOther names: `" + strings.Join(c.Aliases, "`, `") + "`."
		}
		fmt.Fprintf(&b, "\n## %s\n\n%s\n\n| flag | default | what |\n|---|---|---|\n", c.CommandPath(), long)
		for _, f := range flagsOf(c) {
			name, def := formatFlag(f)
			fmt.Fprintf(&b, "| %s | %s | %s |\n", name, def, f.Usage)
		}
	}
	return b.String()
}
