// Package histories runs the property tests.
package histories

import (
	"os"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// Check runs a property test with rapid.Check, which tries 100 random histories. If LOCKSTEP_HISTORIES is set to a duration, Check keeps
// trying further histories for that long. Long runs matter, because most bugs that these tests found showed in only one of thousands of
// histories.
//
// Call Check directly from the Test function, because `make histories` finds the tests by that call.
func Check(t *testing.T, property func(*rapid.T)) {
	t.Helper()
	var long time.Duration
	if v := os.Getenv("LOCKSTEP_HISTORIES"); v != "" {
		var err error
		long, err = time.ParseDuration(v)
		if err != nil {
			t.Fatalf("LOCKSTEP_HISTORIES: %v", err)
		}
	}
	for end := time.Now().Add(long); ; {
		rapid.Check(filteredT{t}, property)
		if !time.Now().Before(end) {
			return
		}
	}
}

// filteredT is a testing.T that drops the message which the property-testing library rapid logs after every hundred passed cases.
type filteredT struct{ *testing.T }

func (q filteredT) Logf(format string, args ...any) {
	q.Helper()
	if !strings.HasPrefix(format, "[rapid] OK") {
		q.T.Logf(format, args...)
	}
}
