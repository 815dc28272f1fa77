package problem

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Command is a command line that Lockstep suggests to an operator. It is a list of unquoted words: the program, its verb and the arguments.
// In JSON, a Command is a single string that is quoted for a shell.
type Command []string

// Tool returns a command line for any program. The argument words is fixed text from Lockstep's code, and is split at spaces. Each element
// of args stays one word.
func Tool(words string, args ...string) Command { return append(strings.Fields(words), args...) }

// Run returns a command of Lockstep, as in Run("late list --topic", topic).
func Run(words string, args ...string) Command { return Tool("lockstep "+words, args...) }

// With returns c with more arguments.
func (c Command) With(args ...string) Command { return slices.Concat(c, args) }

// Each returns c with the flag appended once for each value.
func (c Command) Each(flag string, values ...string) Command {
	for _, v := range values {
		c = c.With(flag, v)
	}
	return c
}

// Ours reports whether c is a command of Lockstep.
func (c Command) Ours() bool { return len(c) > 1 && c[0] == "lockstep" }

// backticked returns c between backticks, which is how a command appears inside a sentence.
func (c Command) backticked() string { return "`" + c.String() + "`" }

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

// UnmarshalText implements [encoding.TextUnmarshaler]. Characters that a shell would interpret become literal text in the command's words.
func (c *Command) UnmarshalText(line []byte) error {
	*c = parseCommand(string(line))
	if *c == nil {
		*c = append(*c, strings.Fields(string(line))...)
	}
	return nil
}

// wordPiece matches a part of a shell word, in any of the four forms that [Quote] writes.
const wordPiece = `[-\w./:@+=,]+|'[^']*'|\\'|\$'(?:\\x[0-9a-f]{2})+'`

var (
	needsNoQuotes = regexp.MustCompile(`^[-\w./:@+=,]+$`)
	needsEscape   = regexp.MustCompile("[`" + `\pC\p{Zl}\p{Zp}]+`)
	pieces        = regexp.MustCompile(wordPiece)
	word          = regexp.MustCompile(`(?:` + wordPiece + `)+`)
	onlyWords     = regexp.MustCompile(`^(?: |` + wordPiece + `)*$`)
)

// Quote quotes s as one word for a shell. Quote escapes control characters, which could manipulate a terminal. It also escapes backticks,
// which would mark the end of a command inside a sentence.
func Quote(s string) string {
	if needsNoQuotes.MatchString(s) {
		return s
	}
	return "'" + needsEscape.ReplaceAllStringFunc(strings.ReplaceAll(s, "'", `'\''`), func(run string) string {
		return `'$'\x` + strings.ReplaceAll(fmt.Sprintf("% x", run), " ", `\x`) + `''`
	}) + "'"
}

// QuoteAlone is like [Quote], but for a command that is not printed inside a sentence. QuoteAlone doesn't escape backticks, because not
// every sh understands $'\x60'.
func QuoteAlone(s string) string {
	parts := strings.Split(s, "`")
	for i, p := range parts {
		parts[i] = Quote(p)
	}
	return strings.Join(parts, "'`'")
}

// parseCommand reverses [Command.String]. It returns nil unless a shell would read line as one command with literal arguments.
func parseCommand(line string) (c Command) {
	if !onlyWords.MatchString(line) {
		return nil
	}
	for _, w := range word.FindAllString(line, -1) {
		c = append(c, pieces.ReplaceAllStringFunc(w, func(p string) string {
			switch p[0] {
			case '$':
				p, _ = strconv.Unquote(`"` + p[2:len(p)-1] + `"`) // can't fail, because the regular expression has checked the syntax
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
