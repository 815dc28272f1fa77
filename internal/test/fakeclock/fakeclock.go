// Package fakeclock runs a test with the fake clock of testing/synctest. No other package may start a synctest bubble. Package bubble
// builds on this package, and adds a simulated network.
package fakeclock

import (
	"runtime"
	"testing"
	"testing/synctest"
)

// Test calls f with a fake clock.
//
// Under the race detector, Test sets GOMAXPROCS to 1 for the rest of the process. Go 1.26 fires all timers of a bubble in one context of
// the detector, and the detector crashes if two threads do that at once (golang/go#78156). The detector looks for missing synchronisation,
// so it finds races with one processor too.
func Test(t *testing.T, f func(*testing.T)) {
	t.Helper()
	if race {
		runtime.GOMAXPROCS(1)
	}
	synctest.Test(t, f) //nolint:forbidigo // this is the one place
}
