package plain

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCause(t *testing.T) {
	for text, want := range map[string]string{
		"Metadata: context deadline exceeded":                        "no answer to a Metadata request in time",
		"list topics: context deadline exceeded":                     "list topics: no answer in time",
		"no answer from a:9092 within 3s: context deadline exceeded": "no answer from a:9092 within 3s",
		"read the ledger: context canceled":                          "read the ledger: interrupted",
		"unable to dial: dial tcp a:1: connect: connection refused":  "can't connect to a:1: connection refused",
		"request ListGroups has 1 separate shard errors, first: EOF": "a ListGroups request has failed: EOF",
		"topic context is gone":                                      "topic context is gone",
	} {
		require.Equal(t, want, Cause(text))
	}
	require.Equal(t, "can't connect to a:1: connection refused: nothing listens there",
		Cause("connect to a:1: connection refused: nothing listens there: dial tcp a:1: connect: connection refused"))
}
