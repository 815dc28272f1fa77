package cli

import (
	"io"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/problem/plain"
	"github.com/lockstep-kafka/lockstep/internal/problem/stored"
)

// wording returns the rules that adapt a message to the operator who runs cmd. The rules insert the clusters' names, and complete the
// command lines that the message suggests. No other place adapts messages.
//
// An instance that suggests a command line can't know how the operator connects to Lockstep. So each suggested command line gets the flags
// with which cmd has connected, such as --config or --admin.
func wording(cmd *cobra.Command) problem.Wording {
	names := invocationOf(cmd.Context()).direction.Wording()
	return problem.Wording{Prose: names.Prose, Command: func(c problem.Command) problem.Command {
		if !c.Ours() {
			return c
		}
		c = names.Command(c)
		to, _, err := cmd.Root().Find(c[1:])
		if err != nil {
			return c
		}
		for _, name := range []string{"config", "admin", "token-file", "cluster"} {
			given := cmd.Flag(name)
			switch {
			case given == nil || to.Flag(name) == nil || slices.Contains(c, "--"+name):
			case given.Changed, name == "config" && !cmd.Flags().Changed("admin"):
				c = c.With("--"+name, given.Value.String())
			case name == "config" && to.Flag("admin") == nil:
				// The suggested command needs a configuration file, but the user gave only --admin. So show a placeholder.
				c = c.With("--config", "FILE")
			}
		}
		return c
	}}
}

// failureText returns a failure message together with the command lines that it suggests. The message arrives as a plain string, so
// failureText reconstructs the command lines from it. If a command line selects no topics, failureText adds --topic with the given topic.
func failureText(words, mirror, topic string) problem.Text {
	w := problem.Wording{Command: func(c problem.Command) problem.Command {
		if len(c) == 2 || slices.Equal(c[2:], []string{"--discard-local"}) {
			return c.With("--topic", topic)
		}
		return c
	}}
	return w.Apply(problem.Text{Words: words, Commands: stored.Failure(words, mirror, topic)})
}

// withFlags returns the text t with the operator's flags, such as --config, added to each command line that t suggests. It is for lines
// that are printed directly, and not through a [textOutput].
func withFlags(cmd *cobra.Command, t problem.Text) string {
	return wording(cmd).Text(t.Words, t.Commands...)
}

// formatMessage prepares the message s for a person to read. It rewrites low-level errors in plain words, adds the operator's flags to the
// suggested command lines, replaces control characters with spaces, and wraps the text to width.
func formatMessage(cmd *cobra.Command, s string, width int, commands ...problem.Command) string {
	return wrapLines(printableLines(wording(cmd).Text(plain.Cause(s), commands...)), width)
}

// messageWriter is an io.Writer that wraps a command's standard output or standard error, and makes the text readable for people. It
// rewrites low-level errors in plain words, removes control characters and wraps long lines. Each line must be passed in a single Write.
type messageWriter struct {
	to  io.Writer
	cmd *cobra.Command
}

func (h messageWriter) Write(b []byte) (int, error) {
	if _, err := io.WriteString(h.to, formatMessage(h.cmd, string(b), terminalWidth(h.to))); err != nil {
		return 0, err
	}
	return len(b), nil
}

func (h messageWriter) size() (width, height int) { return terminalSize(h.to) }

// listCommands returns a list of the first few command lines that a table's cells suggest. Each is on a line of its own, with the
// operator's flags such as --config. The list is printed below the table, because a command line that is wrapped inside a cell can't be
// copied.
func (h messageWriter) listCommands(commands commandSet, rows []table.Row) string {
	const most = 10
	var lines []string
	for _, cell := range slices.Concat(rows...) {
		text, _ := cell.(string)
		for _, c := range wording(h.cmd).Commands(commands.MentionedIn(text)) {
			if line := "  " + c.String() + "\n"; len(lines) < most && !slices.Contains(lines, line) {
				lines = append(lines, line)
			}
		}
	}
	if lines == nil {
		return ""
	}
	return "Commands named above, in full:\n" + strings.Join(lines, "")
}

// verbatim returns the underlying writer if w is a [messageWriter], and otherwise w itself. It is for output that must not be reformatted,
// such as JSON.
func verbatim(w io.Writer) io.Writer {
	if h, ok := w.(messageWriter); ok {
		return h.to
	}
	return w
}
