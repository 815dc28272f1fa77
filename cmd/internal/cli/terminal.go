package cli

import (
	"os"
	"regexp"
	"strings"

	"github.com/jedib0t/go-pretty/v6/text"
	"golang.org/x/term"
)

// sized is a stream that knows the size of its terminal.
type sized interface{ size() (width, height int) }

// terminalSize returns zeros if stream is no terminal.
func terminalSize(stream any) (width, height int) {
	switch s := stream.(type) {
	case sized:
		return s.size()
	case *os.File:
		if width, height, err := term.GetSize(int(s.Fd())); err == nil {
			if width == 0 { // a serial line, or a container's terminal that nobody has measured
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
	// unbroken matches a word. A command in backticks counts as one, so that it can be copied.
	unbroken = regexp.MustCompile("(?:`[^`]*`|\\S)+")
	// commandLine matches a line that is one command.
	commandLine = regexp.MustCompile(`^ *\$ |^ *kafka-[-a-z]+\.sh |^ +lockstep [a-z]`)
	// lead matches what the further lines of a paragraph are indented by.
	lead = regexp.MustCompile(`^ *(?:[` + markBad + markWarning + markGood + `] )?`)
)

// fit wraps each line of s that is wider than width, except commands. A pipe has the width 0 and keeps its lines whole,
// so that grep finds them.
func fit(s string, width int) string {
	lines := strings.Split(s, "\n")
	for i, line := range lines {
		if width > 0 && text.StringWidth(line) > width && !commandLine.MatchString(line) {
			head := lead.FindString(line)
			lines[i] = wrap(head, line[len(head):], width)
		}
	}
	return strings.Join(lines, "\n")
}

// wrap returns head and body, with the body wrapped below itself.
func wrap(head, body string, width int) string {
	done, row := "", head
	for i, word := range unbroken.FindAllString(body, -1) {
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
