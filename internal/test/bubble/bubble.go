// Package bubble runs a test in virtual time, on a network in memory. Only waits and round trips take time there, so the
// outcome doesn't depend on how busy the machine is. It imports nothing of the product but the network's seam, so each
// package's own tests can use it. Package world adds whole instances.
//
// Its tests need the build tag synctests, with which kgo's locks let the clock go on.
package bubble

import (
	"context"
	"fmt"
	"os"
	"runtime/pprof"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/network"
	"github.com/lockstep-kafka/lockstep/internal/test/fakeclock"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Options describe a bubble.
type Options struct {
	// Net has a latency of 250 µs unless it says otherwise.
	Net simnet.Options
	// Label goes on the bubble's goroutines, so that the trace of a panic says what was played.
	Label string
}

// T is a test inside a bubble of testing/synctest. It can't have subtests, so those go around the bubble.
type T struct {
	*testing.T
	Net *simnet.Network
	// Host is where the test itself dials and listens.
	Host *simnet.Host
}

// Context carries the test's host, so whatever takes its network from the context stays inside the bubble.
func (t *T) Context() context.Context { return network.With(t.T.Context(), t.Host) }

const (
	// afterlife is how long the goroutines of killed processes get to run into their timeouts.
	afterlife = 5 * time.Minute
	// stuck is the real time after which a clock that stands still is taken for a fault.
	stuck = 3 * time.Minute
)

// Require leaves a test out if it was built without the tag synctests.
func Require(t testing.TB) {
	t.Helper()
	if !tagged {
		testkafka.LeaveOut(t, "virtual time: run it with `go test -tags synctests`, as `make test-unit` does")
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

// TestUnless is Test for a test that can also be aimed at a real cluster. If it is, f runs in real time and outside a bubble.
func TestUnless(t *testing.T, aimed bool, f func(testing.TB)) {
	t.Helper()
	if aimed {
		f(t)
		return
	}
	Test(t, func(t *T) { f(t) })
}

// Run calls f in a new bubble. Any goroutine that is left after the cleanups is a fault.
func Run(t *testing.T, o Options, f func(*T)) {
	t.Helper()
	Require(t)
	if o.Net.Latency == 0 {
		o.Net.Latency = 250 * time.Microsecond
	}
	var ticks atomic.Int64
	defer watch(t.Name()+" "+o.Label, &ticks)()
	pprof.Do(t.Context(), pprof.Labels("world", o.Label), func(context.Context) {
		fakeclock.Test(t, func(t *testing.T) {
			go func() {
				for ; t.Context().Err() == nil; ticks.Add(1) {
					time.Sleep(100 * time.Millisecond)
				}
			}()
			t.Cleanup(func() { time.Sleep(afterlife) })
			n := simnet.New(o.Net)
			f(&T{T: t, Net: n, Host: n.Host("test", "test")})
		})
	})
}

// watch ends the process if the bubble's clock stands still. A bubble can't be left, so nothing milder would work.
func watch(name string, ticks *atomic.Int64) (stop func()) {
	over := make(chan struct{})
	go func() {
		for last := int64(-1); ; last = ticks.Load() {
			select {
			case <-over:
				return
			case <-time.After(stuck):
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
