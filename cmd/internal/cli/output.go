package cli

import (
	"io"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// These marks begin the entries of an answer.
const (
	markBad     = "✗"
	markWarning = "!"
	markGood    = "✓"
)

// mostEntries is how many entries of a list, or rows of a table, an answer has without --wide.
const mostEntries = 5

// Entries end linesBelow lines above a terminal's edge, which leaves room for the end of the answer. Even a low terminal
// gets linesOfScreen lines.
const (
	linesOfScreen = 24
	linesBelow    = 6
)

// answer is what a verb prints for a person: the result in a sentence, and then only what needs attention. It fits the
// terminal. With --wide it holds everything.
type answer struct {
	cmd  *cobra.Command
	wide bool
	text strings.Builder
	// commands are those that its sentences may name. Only these get the operator's flags, and are listed below a table.
	commands suggested
}

// wideFlag adds --wide to a verb whose answer leaves something out.
func wideFlag(cmd *cobra.Command) {
	cmd.Flags().Bool("wide", false, "print everything, not only what needs attention")
}

// isWide is false for a verb without the flag.
func isWide(cmd *cobra.Command) bool {
	wide, err := cmd.Flags().GetBool("wide")
	return err == nil && wide
}

// newAnswer begins an answer with its result.
func newAnswer(cmd *cobra.Command, format string, args ...any) *answer {
	a := &answer{cmd: cmd, wide: isWide(cmd), commands: suggested{}}
	a.say(format, args...)
	return a
}

// say adds a paragraph, unless it is empty. Spaces at its beginning indent it. It formats as [problem.Say] does.
func (a *answer) say(format string, args ...any) {
	s := printable(a.commands.Sprintf(format, args...))
	if strings.TrimSpace(s) != "" {
		a.text.WriteString(forPerson(a.cmd, s, terminalWidth(a.cmd.OutOrStdout()), a.commands.In(s)...) + "\n")
	}
}

// gap adds an empty line.
func (a *answer) gap() { a.text.WriteString("\n") }

// command adds a command on a line of its own, unless it is empty.
func (a *answer) command(c problem.Command) {
	if c != nil {
		a.text.WriteString("  $ " + printable(wording(a.cmd).Command(c).String()) + "\n")
	}
}

// entry adds a sentence with a mark, unless it is empty.
func (a *answer) entry(mark, text string) {
	if text != "" {
		a.say("%s %s", mark, withFullStop(text))
	}
}

// list adds entries of one kind, of which there may be thousands.
func (a *answer) list(mark string, texts []string) {
	a.some(len(texts), mostEntries, func(i int) { a.entry(mark, texts[i]) })
}

// some adds the first of n entries, and counts the rest. An entry may quote a broker, so its height is known only when it
// is written. At a terminal, one that would push the result off the screen is taken back, unless it is the first.
func (a *answer) some(n, most int, add func(i int)) {
	_, height := terminalSize(a.cmd.OutOrStdout())
	shown := a.shown(n, most)
	for i := range shown {
		before := a.text.String()
		add(i)
		// The output must fit only a terminal, and height is 0 for a file or a pipe. With --wide it may scroll, so that nothing
		// is left out.
		mustFit := height > 0 && !a.wide
		if i > 0 && mustFit && strings.Count(a.text.String(), "\n") > max(height-linesBelow, linesOfScreen) {
			a.text.Reset()
			a.text.WriteString(before)
			shown = i
			break
		}
	}
	a.more(n - shown)
}

// table adds a table, unless it has no rows. The columns in sentences, which count from 1, are wrapped.
func (a *answer) table(header table.Row, rows []table.Row, sentences ...int) {
	shown := a.shown(len(rows), mostEntries)
	a.wholeTable(header, rows[:shown], sentences...)
	a.more(len(rows) - shown)
}

// wholeTable is like table, for rows that the user has asked for by name.
func (a *answer) wholeTable(header table.Row, rows []table.Row, sentences ...int) {
	if len(rows) > 0 {
		a.text.WriteString(tableText(a.cmd.OutOrStdout(), a.commands, header, rows, sentences...))
	}
}

// shown returns how many of n things to show. One more takes no more room than the line that would count it.
func (a *answer) shown(n, most int) int {
	if a.wide || n <= most+1 {
		return n
	}
	return most
}

func (a *answer) more(n int) {
	if n > 0 {
		a.say("… and %d more, which --wide shows.", n)
	}
}

// hint says what --wide would add.
func (a *answer) hint(what string) {
	if !a.wide {
		a.say("--wide shows %s.", what)
	}
}

func (a *answer) print() error {
	_, err := io.WriteString(verbatim(a.cmd.OutOrStdout()), a.text.String())
	return err
}

// alike collects sentences about named things, so that things with the same sentence share one entry.
type alike struct {
	texts []string
	names map[string][]string
}

// add ignores an empty text, and a name that it has just got for the same text.
func (l *alike) add(name, text string) {
	if l.names == nil {
		l.names = map[string][]string{}
	}
	if text == "" {
		return
	}
	if l.names[text] == nil {
		l.texts = append(l.texts, text)
	}
	if names := l.names[text]; len(names) == 0 || names[len(names)-1] != name {
		l.names[text] = append(names, name)
	}
}

// listAlike adds the entry "names: text" for each text.
func (a *answer) listAlike(mark string, l alike) {
	var entries []string
	for _, text := range l.texts {
		names := someOf(l.names[text])
		if a.wide {
			names = strings.Join(l.names[text], ", ")
		}
		entries = append(entries, names+": "+text)
	}
	a.list(mark, entries)
}

func withFullStop(s string) string {
	if s == "" || strings.HasSuffix(s, ".") {
		return s
	}
	return s + "."
}
