package cli

import (
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf16"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Any client chooses its group's name, and brokers' messages repeat such names. Everything that a verb prints therefore
// passes one of the functions in this file.

// printable returns s as one line that can't steer a terminal.
func printable(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, s)
}

// printableLines is like printable, but keeps the lines apart.
func printableLines(s string) string {
	lines := strings.Split(s, "\n")
	for i := range lines {
		lines[i] = printable(lines[i])
	}
	return strings.Join(lines, "\n")
}

// printableName returns a name as it is, or quoted if it could pass for another name or for a command.
func printableName(s string) string {
	if printable(s) == s && !strings.Contains(s, "`") {
		return s
	}
	return problem.Quoted(s)
}

// jsonWriter escapes the characters that JSON allows raw but that steer a terminal. The values stay the same.
type jsonWriter struct{ to io.Writer }

func (w jsonWriter) Write(b []byte) (int, error) {
	out := make([]byte, 0, len(b))
	for _, r := range string(b) {
		if r == '\n' || unicode.IsPrint(r) {
			out = append(out, string(r)...)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			out = fmt.Appendf(out, `\u%04x`, unit)
		}
	}
	if _, err := w.to.Write(out); err != nil {
		return 0, err
	}
	return len(b), nil
}
