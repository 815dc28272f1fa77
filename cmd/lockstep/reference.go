package main

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// referenceCommand prints docs/reference/cli.md (make docs).
func referenceCommand() *cobra.Command {
	return &cobra.Command{
		Use: "reference", Short: "Print the command-line reference as Markdown", Hidden: true, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := fmt.Fprint(cmd.OutOrStdout(), reference(cmd.Root()))
			return err
		},
	}
}

// reference returns the Markdown for every command and its flags.
func reference(root *cobra.Command) string {
	var b strings.Builder
	b.WriteString(`# Command-line reference

Generated from the code by ` + "`make docs`" + `; a test fails when it differs.

` + exitCodes + `

Each command begins with its result, and then lists what needs attention: a cross marks what is serious, and ! a warning.
` + "`--wide`" + ` prints everything, and scripts should use ` + "`--json`" + `. Progress goes to standard error. On a terminal, text is
wrapped to its width, but a command to copy stays on one line.

Most commands ask the admin address of any running instance. A change is stored in the ledger, so it goes on when the command
line or that instance is gone. Running the same command again waits for it.

| command | what it does |
|---|---|
`)
	var all []*cobra.Command
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		for _, sub := range c.Commands() {
			if sub.Hidden || sub.Name() == "help" || sub.Name() == "completion" {
				continue
			}
			if sub.Runnable() {
				all = append(all, sub)
			}
			walk(sub)
		}
	}
	walk(root)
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
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if f.Name == "help" || f.Hidden {
				return
			}
			name := "`--" + f.Name + "`"
			if f.Shorthand != "" {
				name = "`-" + f.Shorthand + "`, " + name
			}
			def := ""
			if f.DefValue != "" && f.DefValue != "[]" && f.DefValue != "false" {
				def = "`" + f.DefValue + "`"
			}
			fmt.Fprintf(&b, "| %s | %s | %s |\n", name, def, f.Usage)
		})
	}
	return b.String()
}
