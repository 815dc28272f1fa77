// Package plain rewords phrases in the errors of Go and of the Kafka library that an operator would not understand.
package plain

import (
	"regexp"
	"strings"
)

const deadline = "context deadline exceeded"

var (
	// redundantDeadline matches "context deadline exceeded" after words that already describe a timeout.
	redundantDeadline = regexp.MustCompile(`((?:no answer|not done|within|timed out)[^:\n]*): ` + deadline)
	// requestDeadline matches "context deadline exceeded" after the name of a Kafka request.
	requestDeadline = regexp.MustCompile(`\b((?:[A-Z][a-z]+)+): ` + deadline)
	// dialFailure matches the start of the error for a failed attempt to connect.
	dialFailure = regexp.MustCompile(`(?:unable to dial: )?dial tcp (\S+): (?:connect: )?`)
	// refusedTwice matches a message that says "connection refused" twice, in Lockstep's words and in the operating system's.
	refusedTwice = regexp.MustCompile(`(?:connect to \S+: )?connection refused: nothing listens there: (can't connect to \S+): connection refused(?:: nothing listens there)?`)
	// shardErrors matches the failure of a request that was split among brokers.
	shardErrors = regexp.MustCompile(`request (\w+) has \d+ separate shard errors, first: `)
)

// Cause rewords the parts of an error message that report a timeout, a cancellation or a failed connection. All code that shows an error to
// a person calls Cause. The rewording is done this late because any layer may wrap an error, and errors from the ledger are only text.
func Cause(text string) string {
	if strings.Contains(text, "dial tcp ") {
		text = dialFailure.ReplaceAllString(text, "can't connect to $1: ")
		text = refusedTwice.ReplaceAllString(text, "$1: connection refused: nothing listens there")
	}
	if strings.Contains(text, " shard errors") {
		text = shardErrors.ReplaceAllString(text, "a $1 request has failed: ")
	}
	if strings.Contains(text, "context ") {
		text = redundantDeadline.ReplaceAllString(text, "$1")
		text = requestDeadline.ReplaceAllString(text, "no answer to a $1 request in time")
		text = strings.NewReplacer(
			" (Client.Timeout exceeded while awaiting headers)", "", deadline, "no answer in time", "context canceled", "interrupted",
		).Replace(text)
	}
	return text
}
