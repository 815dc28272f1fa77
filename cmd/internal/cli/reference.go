package cli

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// referenceCommand prints the source of the man page, or with --brief docs/reference/cli.md (make docs).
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

// verbsOf returns the commands below c that can run.
func verbsOf(c *cobra.Command) (all []*cobra.Command) {
	for _, sub := range c.Commands() {
		if sub.Hidden || sub.Name() == "help" || sub.Name() == "completion" {
			continue
		}
		if sub.Runnable() {
			all = append(all, sub)
		}
		all = append(all, verbsOf(sub)...)
	}
	return all
}

// flagsOf returns the flags that a reference lists for c.
func flagsOf(c *cobra.Command) (all []*pflag.Flag) {
	c.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if f.Name != "help" && !f.Hidden {
			all = append(all, f)
		}
	})
	return all
}

// spelled returns a flag's names and its default, in Markdown.
func spelled(f *pflag.Flag) (name, def string) {
	name = "`--" + f.Name + "`"
	if f.Shorthand != "" {
		name = "`-" + f.Shorthand + "`, " + name
	}
	if f.DefValue != "" && f.DefValue != "[]" && f.DefValue != "false" {
		def = "`" + f.DefValue + "`"
	}
	return name, def
}

// commonFrom is how many verbs must share a flag before it is listed only once.
const commonFrom = 5

// briefReference returns the manual's page: each verb in a line, with the flags and exit codes that are its own.
func briefReference(root *cobra.Command) string {
	line := func(f *pflag.Flag) string {
		name, def := spelled(f)
		if def != "" {
			name += " (" + def + ")"
		}
		return "- " + name + ": " + f.Usage + "\n"
	}
	all := slices.DeleteFunc(verbsOf(root), olderVerb)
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
			case users[text] >= commonFrom:
				common[f.Name] = text
			case !olderFlag(c, f):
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
	all := verbsOf(root)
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
			name, def := spelled(f)
			fmt.Fprintf(&b, "| %s | %s | %s |\n", name, def, f.Usage)
		}
	}
	return b.String()
}
