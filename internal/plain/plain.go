// Package plain rewords the phrases of Go's own errors, which mean nothing to an operator.
package plain

import (
	"regexp"
	"strings"
)

const deadline = "context deadline exceeded"

var (
	// explained matches the phrase after words that have told the same already.
	explained = regexp.MustCompile(`((?:no answer|not done|within|timed out)[^:\n]*): ` + deadline)
	// request matches it after the name of a Kafka request.
	request = regexp.MustCompile(`\b((?:[A-Z][a-z]+)+): ` + deadline)
)

// Cause returns a message with plain words for a timeout or a cancellation. Causes come wrapped from every layer, and
// from the ledger as text, so each place that shows one to a person calls this.
func Cause(text string) string {
	if !strings.Contains(text, "context ") {
		return text
	}
	text = explained.ReplaceAllString(text, "$1")
	text = request.ReplaceAllString(text, "no answer to a $1 request in time")
	return strings.NewReplacer(
		" (Client.Timeout exceeded while awaiting headers)", "", deadline, "no answer in time", "context canceled", "interrupted",
	).Replace(text)
}
