// Package leaktest finds goroutines that a test leaks. It wraps goleak, which waits less than half a second for goroutines that are about
// to end. That is too short on a busy machine.
package leaktest

import (
	"fmt"
	"os"
	"testing"
	"time"

	"go.uber.org/goleak"
)

// exitTimeout is how long to wait for goroutines that are shutting down.
const exitTimeout = time.Minute

func find(opts []goleak.Option) error {
	for end := time.Now().Add(exitTimeout); ; {
		if err := goleak.Find(opts...); err == nil || time.Now().After(end) {
			return err
		}
	}
}

// None fails the test if any goroutines have leaked.
func None(t testing.TB, opts ...goleak.Option) {
	t.Helper()
	if err := find(opts); err != nil {
		t.Error(err)
	}
}

// Main serves as a package's TestMain. It runs the tests, and fails if any goroutines have leaked after the last test.
func Main(m *testing.M) {
	code := m.Run()
	if code == 0 {
		if err := find(nil); err != nil {
			fmt.Fprintf(os.Stderr, "goroutines are left after the tests: %v\n", err)
			code = 1
		}
	}
	os.Exit(code)
}
