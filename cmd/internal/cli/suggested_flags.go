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

// wording is the one place that fits messages to the person at this command line. The instance that has suggested a
// command can't know how the operator reaches it, so the command gets the flags by which cmd found its Lockstep.
func wording(cmd *cobra.Command) problem.Wording {
	names := sittingOf(cmd.Context()).way.Wording()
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
				c = c.With("--config", "FILE") // it needs one, and none is known
			}
		}
		return c
	}}
}

// aboutFailure gives the commands back to the text of a failure. Those that select nothing get the topic.
func aboutFailure(words, mirror, topic string) problem.Text {
	w := problem.Wording{Command: func(c problem.Command) problem.Command {
		if len(c) == 2 || slices.Equal(c[2:], []string{"--discard-local"}) {
			return c.With("--topic", topic)
		}
		return c
	}}
	return w.Apply(problem.Text{Words: words, Commands: stored.Failure(words, mirror, topic)})
}

// withFlags returns a sentence whose commands are complete, for a line that is no part of an answer.
func withFlags(cmd *cobra.Command, t problem.Text) string {
	return wording(cmd).Text(t.Words, t.Commands...)
}

// forPerson words s and its commands for its reader, with plain causes, blanks what would steer a terminal, and wraps it.
func forPerson(cmd *cobra.Command, s string, width int, commands ...problem.Command) string {
	return fit(printableLines(wording(cmd).Text(plain.Cause(s), commands...)), width)
}

// hintWriter passes all that a verb prints for a person through forPerson, without commands. Each line must come in one write.
type hintWriter struct {
	to  io.Writer
	cmd *cobra.Command
}

func (h hintWriter) Write(b []byte) (int, error) {
	if _, err := io.WriteString(h.to, forPerson(h.cmd, string(b), terminalWidth(h.to))); err != nil {
		return 0, err
	}
	return len(b), nil
}

func (h hintWriter) size() (width, height int) { return terminalSize(h.to) }

// inFull lists the first few of the commands that a table names, each complete and on a line of its own: nobody can copy one that
// is wrapped inside a cell.
func (h hintWriter) inFull(commands suggested, rows []table.Row) string {
	const most = 10
	var lines []string
	for _, cell := range slices.Concat(rows...) {
		text, _ := cell.(string)
		for _, c := range wording(h.cmd).Commands(commands.In(text)) {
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

// verbatim returns the writer below w for output that is data.
func verbatim(w io.Writer) io.Writer {
	if h, ok := w.(hintWriter); ok {
		return h.to
	}
	return w
}
