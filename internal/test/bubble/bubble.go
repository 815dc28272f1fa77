// Package bubble runs a test in a bubble of testing/synctest, with a fake clock and an in-memory network. The clock advances only during
// waits and round trips, so the outcome doesn't depend on how busy the machine is. Of Lockstep's own code, the package imports only the
// abstraction of the network, so every package's tests can use it. Package world builds on it to run whole instances.
//
// Tests that use this package need the build tag synctests. With that tag, kgo uses locks that don't halt the fake clock.
package bubble

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"runtime/pprof"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Options are the settings for running a test with a fake clock and a simulated network.
type Options struct {
	// Net configures the simulated network. The default latency is 250 µs.
	Net simnet.Options
	// Label is attached to the test's goroutines, so that the stack trace of a panic shows which scenario was running.
	Label string
	// Tick is how far the fake clock must advance to count as running, 100 ms by default. Each tick wakes a goroutine, so a test that
	// sleeps for days needs a longer one.
	Tick time.Duration
}

// T is a testing.T for a test that runs with the fake clock of testing/synctest and with a simulated network. Such a test can't have
// subtests, so each subtest must start a synctest bubble of its own.
type T struct {
	*testing.T
	Net *simnet.Network
	// Host is the simulated host from which the test itself dials and listens.
	Host *simnet.Host
}

// Context returns the test's context with the test's host attached. Code that takes its network from the context then uses the simulated
// network.
func (t *T) Context() context.Context { return network.With(t.T.Context(), t.Host) }

const (
	// drainTime is how long the fake clock runs on after a test, so that the goroutines of killed processes reach their timeouts and end.
	drainTime = 5 * time.Minute
	// stallTimeout is how long, in real time, the fake clock may stand still before the test counts as stuck.
	stallTimeout = 3 * time.Minute
)

// Require skips the test if it was built without the tag synctests.
func Require(t testing.TB) {
	t.Helper()
	if !tagged {
		testkafka.Skip(t, "virtual time: run it with `go test -tags synctests`, as `make test-unit` does")
	}
}

// Test calls f in a bubble with the default options.
func Test(t *testing.T, f func(*T)) {
	t.Helper()
	Run(t, Options{}, f)
}

// Sub runs f as a subtest, in a bubble of its own.
func Sub(t *testing.T, name string, f func(*T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { Test(t, f) })
}

// TestUnless is like Test, for a test that can also run against a real cluster. If realCluster is true, f runs in real time and outside a
// bubble.
func TestUnless(t *testing.T, realCluster bool, f func(testing.TB)) {
	t.Helper()
	if realCluster {
		f(t)
		return
	}
	Test(t, func(t *T) { f(t) })
}

// Run calls f in a new bubble. The test fails if any goroutine is still running after the cleanup functions.
func Run(t *testing.T, o Options, f func(*T)) {
	t.Helper()
	Require(t)
	initSharedKgoLock(t)
	if o.Net.Latency == 0 {
		o.Net.Latency = 250 * time.Microsecond
	}
	var ticks atomic.Int64
	defer startWatchdog(t.Name()+" "+o.Label, &ticks)()
	pprof.Do(t.Context(), pprof.Labels("world", o.Label), func(context.Context) {
		synctest.Test(t, func(t *testing.T) {
			go func() {
				for ; t.Context().Err() == nil; ticks.Add(1) {
					time.Sleep(cmp.Or(o.Tick, 100*time.Millisecond))
				}
			}()
			t.Cleanup(func() { time.Sleep(drainTime) })
			n := simnet.New(o.Net)
			f(&T{T: t, Net: n, Host: n.Host("test", "test")})
		})
	})
}

// startWatchdog starts a goroutine that ends the process if the fake clock stands still. The whole process must end, because there is no
// way to abort a synctest bubble.
func startWatchdog(name string, ticks *atomic.Int64) (stop func()) {
	over := make(chan struct{})
	go func() {
		for last := int64(-1); ; last = ticks.Load() {
			select {
			case <-over:
				return
			case <-time.After(stallTimeout):
			}
			if ticks.Load() == last {
				fmt.Fprintf(os.Stderr,
					"The clock of %s stands still. A goroutine spins, or waits for a sync.Mutex that is held across a wait.\n", name)
				_ = pprof.Lookup("goroutine").WriteTo(os.Stderr, 2)
				os.Exit(3)
			}
		}
	}()
	return func() { close(over) }
}
