package cli

import (
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf16"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// A client can give its group any name, and brokers repeat such names in their messages. So everything that a command prints goes through
// one of the functions in this file, which neutralise control characters.

// printable replaces each unprintable character of s with a space. The result is a single line without terminal control sequences.
func printable(s string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, s)
}

// printableLines replaces each unprintable character of s with a space, except for line breaks.
func printableLines(s string) string {
	lines := strings.Split(s, "\n")
	for i := range lines {
		lines[i] = printable(lines[i])
	}
	return strings.Join(lines, "\n")
}

// printableName quotes a name that contains unprintable characters or backticks, because such a name could be mistaken for another name or
// for a suggested command. Other names are returned unchanged.
func printableName(s string) string {
	if printable(s) == s && !strings.Contains(s, "`") {
		return s
	}
	return problem.Quoted(s)
}

// jsonWriter is an io.Writer for JSON output that escapes unprintable characters. JSON allows some of these characters unescaped, but a
// terminal could interpret them as control sequences. The decoded values stay the same.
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
