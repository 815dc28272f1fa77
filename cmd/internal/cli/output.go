package cli

import (
	"io"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// These icons begin the list entries in a command's output, and show how serious each entry is.
const (
	iconBad     = "✗"
	iconWarning = "!"
	iconGood    = "✓"
)

// maxEntries is how many entries of a list, or rows of a table, a command prints without --wide.
const maxEntries = 5

// These constants limit the height of lists on a terminal. A list ends reservedLines lines before the screen is full, to leave room for the
// rest of the output. Output of up to minOutputLines lines is never shortened for its height, even on a small terminal.
const (
	minOutputLines = 24
	reservedLines  = 6
)

// textOutput is a builder for the human-readable output of a command. The output begins with the result in one sentence, and then lists
// only what needs attention, shortened to fit the terminal. With --wide, nothing is omitted.
type textOutput struct {
	cmd  *cobra.Command
	wide bool
	text strings.Builder
	// commands holds the command lines that the output may suggest to the operator. When a sentence mentions one of them, flags such as
	// --config are added to it. When a table mentions one, it is listed in full below the table. Other text in backticks is not treated as
	// a command line.
	commands commandSet
}

// wideFlag adds --wide to a command whose default output omits some details.
func wideFlag(cmd *cobra.Command) {
	cmd.Flags().Bool("wide", false, "print everything, not only what needs attention")
}

// isWide reports whether the user gave --wide. It returns false for a command that has no such flag.
func isWide(cmd *cobra.Command) bool {
	wide, err := cmd.Flags().GetBool("wide")
	return err == nil && wide
}

// newOutput returns a textOutput that begins with the given sentence, which states the command's result.
func newOutput(cmd *cobra.Command, format string, args ...any) *textOutput {
	a := &textOutput{cmd: cmd, wide: isWide(cmd), commands: commandSet{}}
	a.printf(format, args...)
	return a
}

// printf formats a paragraph as [problem.Say] does, and adds it to the output unless it is empty. Leading spaces indent the whole
// paragraph.
func (a *textOutput) printf(format string, args ...any) {
	s := printable(a.commands.Sprintf(format, args...))
	if strings.TrimSpace(s) != "" {
		a.text.WriteString(formatMessage(a.cmd, s, terminalWidth(a.cmd.OutOrStdout()), a.commands.MentionedIn(s)...) + "\n")
	}
}

// blankLine adds an empty line to the output.
func (a *textOutput) blankLine() { a.text.WriteString("\n") }

// command adds a suggested command line to the output, on a line of its own. It does nothing if c is nil.
func (a *textOutput) command(c problem.Command) {
	if c != nil {
		a.text.WriteString("  $ " + printable(wording(a.cmd).Command(c).String()) + "\n")
	}
}

// entry adds a list entry, which is an icon followed by a sentence. It does nothing if text is empty.
func (a *textOutput) entry(icon, text string) {
	if text != "" {
		a.printf("%s %s", icon, withFullStop(text))
	}
}

// list adds one entry with the given icon for each text. There may be thousands of texts, so without --wide it adds only the first few.
func (a *textOutput) list(icon string, texts []string) {
	a.addLimited(len(texts), maxEntries, func(i int) { a.entry(icon, texts[i]) })
}

// addLimited adds a list of n entries to the output, by calling add for each entry. Without --wide, it stops after about limit entries, and
// adds a line that counts the omitted entries.
//
// On a terminal, an entry that would scroll the command's result off the screen is removed again, unless it is the first entry. The height
// of an entry is known only after it has been added, because the entry may quote a broker's message.
func (a *textOutput) addLimited(n, limit int, add func(i int)) {
	_, height := terminalSize(a.cmd.OutOrStdout())
	shown := a.shownCount(n, limit)
	for i := range shown {
		before := a.text.String()
		add(i)
		// The height is limited only on a terminal; for a file or a pipe, height is 0. With --wide, the output may scroll, so that nothing
		// is omitted.
		mustFit := height > 0 && !a.wide
		if i > 0 && mustFit && strings.Count(a.text.String(), "\n") > max(height-reservedLines, minOutputLines) {
			a.text.Reset()
			a.text.WriteString(before)
			shown = i
			break
		}
	}
	a.addOmittedCount(n - shown)
}

// table adds a table to the output, unless there are no rows. Without --wide, it adds only the first few rows. sentences lists the columns
// whose text is wrapped, counted from 1.
func (a *textOutput) table(header table.Row, rows []table.Row, sentences ...int) {
	shown := a.shownCount(len(rows), maxEntries)
	a.wholeTable(header, rows[:shown], sentences...)
	a.addOmittedCount(len(rows) - shown)
}

// wholeTable adds a table as [textOutput.table] does, but never omits rows. It is for rows that the user has selected explicitly.
func (a *textOutput) wholeTable(header table.Row, rows []table.Row, sentences ...int) {
	if len(rows) > 0 {
		a.text.WriteString(tableText(a.cmd.OutOrStdout(), a.commands, header, rows, sentences...))
	}
}

// shownCount returns how many of n entries to show. If n exceeds limit by only one, all entries are shown, because the extra entry takes no
// more room than the line "and 1 more".
func (a *textOutput) shownCount(n, limit int) int {
	if a.wide || n <= limit+1 {
		return n
	}
	return limit
}

func (a *textOutput) addOmittedCount(n int) {
	if n > 0 {
		a.printf("… and %d more, which --wide shows.", n)
	}
}

// wideHint adds a sentence that says what --wide would show in addition. It does nothing if --wide was given.
func (a *textOutput) wideHint(what string) {
	if !a.wide {
		a.printf("--wide shows %s.", what)
	}
}

func (a *textOutput) flush() error {
	_, err := io.WriteString(verbatim(a.cmd.OutOrStdout()), a.text.String())
	return err
}

// remarkList collects remarks about partitions, topics or groups for a command's output. It groups their names by the remark's text, so
// that each distinct remark is printed once, with the names that it applies to.
type remarkList struct {
	texts []string
	names map[string][]string
}

// add attaches a remark to the partition, topic or group with the given name. It ignores an empty remark. It also ignores the call if the
// same remark was last attached to the same name.
func (l *remarkList) add(name, text string) {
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

// listRemarks adds one list entry of the form "names: text" for each distinct remark in l.
func (a *textOutput) listRemarks(icon string, l remarkList) {
	var entries []string
	for _, text := range l.texts {
		names := listSome(l.names[text])
		if a.wide {
			names = strings.Join(l.names[text], ", ")
		}
		entries = append(entries, names+": "+text)
	}
	a.list(icon, entries)
}

func withFullStop(s string) string {
	if s == "" || strings.HasSuffix(s, ".") {
		return s
	}
	return s + "."
}
