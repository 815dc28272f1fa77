package problem

import (
	"fmt"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// Name quotes a name that was chosen outside Lockstep, and shortens the name to the given number of characters. Backticks are escaped, so
// that no part of the name looks like a command.
func Name(name string, maxChars int) string {
	return escapeBackticks(fmt.Sprintf("%.*q", maxChars, name))
}

// Quoted is like [Name], but doesn't shorten the text. Use Quoted for a text that may contain names chosen outside Lockstep, such as a
// broker's error message.
func Quoted(text string) string { return Name(text, len(text)) }

// ListFirst lists the first few names, and counts the rest.
func ListFirst(names []string, limit int) string {
	if len(names) > limit {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
	}
	return strings.Join(names, ", ")
}

// ListCounted formats a list of names for a message, as in "topic a" or "5 topics (a, b and 3 more)". It sorts the names, and shows only
// the first few.
func ListCounted(noun string, names []string, limit int) string {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	if len(names) == 1 {
		return noun + " " + names[0]
	}
	return fmt.Sprintf("%s (%s)", plural.Of(len(names), noun), ListFirst(names, limit))
}

func escapeBackticks(s string) string { return strings.ReplaceAll(s, "`", `\x60`) }
