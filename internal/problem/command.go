package problem

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Command is a program, its verb and its arguments, one word each and unquoted. In JSON it is a line for a shell.
type Command []string

// Tool returns a command of any program. words are our own and split at spaces; each of args stays one word.
func Tool(words string, args ...string) Command { return append(strings.Fields(words), args...) }

// Run returns a command of Lockstep, as in Run("late list --topic", topic).
func Run(words string, args ...string) Command { return Tool("lockstep "+words, args...) }

// With returns c with more arguments.
func (c Command) With(args ...string) Command { return slices.Concat(c, args) }

// Each returns c with a flag for each value.
func (c Command) Each(flag string, values ...string) Command {
	for _, v := range values {
		c = c.With(flag, v)
	}
	return c
}

// Ours reports whether c is a command of Lockstep.
func (c Command) Ours() bool { return len(c) > 1 && c[0] == "lockstep" }

// hint returns c as it stands inside a sentence.
func (c Command) hint() string { return "`" + c.String() + "`" }

// String returns c as a line for a shell.
func (c Command) String() string {
	words := make([]string, len(c))
	for i, w := range c {
		words[i] = Quote(w)
	}
	return strings.Join(words, " ")
}

// MarshalText implements [encoding.TextMarshaler].
func (c Command) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler]. It makes plain text of what a shell would interpret.
func (c *Command) UnmarshalText(line []byte) error {
	*c = parse(string(line))
	if *c == nil {
		*c = append(*c, strings.Fields(string(line))...)
	}
	return nil
}

// piece is a part of a word, in one of the four forms that [Quote] writes.
const piece = `[-\w./:@+=,]+|'[^']*'|\\'|\$'(?:\\x[0-9a-f]{2})+'`

var (
	bare      = regexp.MustCompile(`^[-\w./:@+=,]+$`)
	unsafe    = regexp.MustCompile("[`" + `\pC\p{Zl}\p{Zp}]+`)
	pieces    = regexp.MustCompile(piece)
	word      = regexp.MustCompile(`(?:` + piece + `)+`)
	onlyWords = regexp.MustCompile(`^(?: |` + piece + `)*$`)
)

// Quote makes s one word for a shell. It spells out what would end a hint or steer a terminal.
func Quote(s string) string {
	if bare.MatchString(s) {
		return s
	}
	return "'" + unsafe.ReplaceAllStringFunc(strings.ReplaceAll(s, "'", `'\''`), func(run string) string {
		return `'$'\x` + strings.ReplaceAll(fmt.Sprintf("% x", run), " ", `\x`) + `''`
	}) + "'"
}

// QuoteAlone is [Quote] for a command that stands in no hint. It keeps backticks, because not every sh reads $'\x60'.
func QuoteAlone(s string) string {
	parts := strings.Split(s, "`")
	for i, p := range parts {
		parts[i] = Quote(p)
	}
	return strings.Join(parts, "'`'")
}

// parse undoes [Command.String]. It returns nil unless a shell takes line as one command with literal arguments.
func parse(line string) (c Command) {
	if !onlyWords.MatchString(line) {
		return nil
	}
	for _, w := range word.FindAllString(line, -1) {
		c = append(c, pieces.ReplaceAllStringFunc(w, func(p string) string {
			switch p[0] {
			case '$':
				p, _ = strconv.Unquote(`"` + p[2:len(p)-1] + `"`) // the expression has checked it
			case '\'':
				p = p[1 : len(p)-1]
			case '\\':
				p = "'"
			}
			return p
		}))
	}
	return c
}
