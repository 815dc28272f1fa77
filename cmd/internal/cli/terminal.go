package cli

import (
	"os"
	"regexp"
	"strings"

	"github.com/jedib0t/go-pretty/v6/text"
	"golang.org/x/term"
)

// sizedStream is an input or output stream that reports the width and height of its terminal. It lets a wrapper around a stream, or a fake
// in a test, be treated as a terminal.
type sizedStream interface{ size() (width, height int) }

// terminalSize returns the width and height of the stream's terminal, or zeros if the stream is not a terminal.
func terminalSize(stream any) (width, height int) {
	switch s := stream.(type) {
	case sizedStream:
		return s.size()
	case *os.File:
		if width, height, err := term.GetSize(int(s.Fd())); err == nil {
			if width == 0 { // A serial line or a container's terminal may report no size, so assume a default size.
				return 80, 24
			}
			return width, height
		}
	}
	return 0, 0
}

func terminalWidth(stream any) int {
	width, _ := terminalSize(stream)
	return width
}

func isTerminal(stream any) bool { return terminalWidth(stream) > 0 }

var (
	// wordPattern matches a word for line wrapping. A command line in backticks counts as one word, so that it stays on one line and can be
	// copied.
	wordPattern = regexp.MustCompile("(?:`[^`]*`|\\S)+")
	// commandLine matches a line that consists of a shell command.
	commandLine = regexp.MustCompile(`^ *\$ |^ *kafka-[-a-z]+\.sh |^ +lockstep [a-z]`)
	// indentPattern matches the leading spaces and the icon of a line. When the line is wrapped, the continuation lines are indented by the
	// width of the match.
	indentPattern = regexp.MustCompile(`^ *(?:[` + iconBad + iconWarning + iconGood + `] )?`)
)

// wrapLines wraps each line of s that is wider than width, except for lines that consist of a shell command. If width is 0, as it is for a
// pipe, nothing is wrapped, so that grep finds whole lines.
func wrapLines(s string, width int) string {
	lines := strings.Split(s, "\n")
	for i, line := range lines {
		if width > 0 && text.StringWidth(line) > width && !commandLine.MatchString(line) {
			head := indentPattern.FindString(line)
			lines[i] = wrap(head, line[len(head):], width)
		}
	}
	return strings.Join(lines, "\n")
}

// wrap returns head followed by body, wrapped to width. The continuation lines are indented by the width of head.
func wrap(head, body string, width int) string {
	done, row := "", head
	for i, word := range wordPattern.FindAllString(body, -1) {
		switch {
		case i == 0:
			row += word
		case width > 0 && text.StringWidth(row+" "+word) > width:
			done = done + row + "\n"
			row = strings.Repeat(" ", text.StringWidth(head)) + word
		default:
			row += " " + word
		}
	}
	return done + row
}
