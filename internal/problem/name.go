package problem

import (
	"fmt"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// Name quotes a name that was chosen outside Lockstep, and shortens the name to the given number of characters. Backticks are escaped, so
// that no part of the name looks like a command.
func Name(name string, most int) string { return escapeBackticks(fmt.Sprintf("%.*q", most, name)) }

// Quoted is like [Name], but doesn't shorten the text. Use Quoted for a text that may contain names chosen outside Lockstep, such as a
// broker's error message.
func Quoted(text string) string { return Name(text, len(text)) }

// ListFirst lists the first few names, and counts the rest.
func ListFirst(names []string, most int) string {
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}

// ListCounted sorts the names, and lists the first few after their number and noun, as in "topic a" or "5 topics (a, b and 3 more)".
func ListCounted(noun string, names []string, most int) string {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	if len(names) == 1 {
		return noun + " " + names[0]
	}
	return fmt.Sprintf("%s (%s)", plural.Of(len(names), noun), ListFirst(names, most))
}

func escapeBackticks(s string) string { return strings.ReplaceAll(s, "`", `\x60`) }
