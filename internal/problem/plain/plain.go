// Package plain rewords the phrases of Go's and the Kafka library's errors, which mean nothing to an operator.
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
	// dialled matches a connection that was not made.
	dialled = regexp.MustCompile(`(?:unable to dial: )?dial tcp (\S+): (?:connect: )?`)
	// refusedTwice matches a refused connection that both Lockstep and the system have named.
	refusedTwice = regexp.MustCompile(`(?:connect to \S+: )?connection refused: nothing listens there: (can't connect to \S+): connection refused(?:: nothing listens there)?`)
	// sharded matches the failure of a request that was split among brokers.
	sharded = regexp.MustCompile(`request (\w+) has \d+ separate shard errors, first: `)
)

// Cause returns a message with plain words for a timeout, a cancellation or a failed connection. Causes come wrapped from
// every layer, and from the ledger as text, so each place that shows one to a person calls this.
func Cause(text string) string {
	if strings.Contains(text, "dial tcp ") {
		text = dialled.ReplaceAllString(text, "can't connect to $1: ")
		text = refusedTwice.ReplaceAllString(text, "$1: connection refused: nothing listens there")
	}
	if strings.Contains(text, " shard errors") {
		text = sharded.ReplaceAllString(text, "a $1 request has failed: ")
	}
	if strings.Contains(text, "context ") {
		text = explained.ReplaceAllString(text, "$1")
		text = request.ReplaceAllString(text, "no answer to a $1 request in time")
		text = strings.NewReplacer(
			" (Client.Timeout exceeded while awaiting headers)", "", deadline, "no answer in time", "context canceled", "interrupted",
		).Replace(text)
	}
	return text
}
