package proxytest

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/lockstep-kafka/lockstep/internal/test/leaktest"
)

// WaitLimit is how long a test waits for something that must happen.
const WaitLimit = 3 * time.Minute

// LeakCheck fails the test if it leaks goroutines or open files. Call it before the test starts anything.
func LeakCheck(t *testing.T) {
	t.Helper()
	before := OpenFiles(t)
	goroutines := goleak.IgnoreCurrent()
	t.Cleanup(func() {
		leaktest.None(t, goroutines)
		require.Eventually(t, func() bool { return OpenFiles(t) <= before }, WaitLimit, 5*time.Millisecond, "files were left open")
	})
}

// OpenFiles counts the open files of the process.
func OpenFiles(t *testing.T) int {
	d, err := os.ReadDir("/proc/self/fd")
	require.NoError(t, err)
	return len(d)
}
