// Package world runs clusters, instances of Lockstep, command lines and clients in one process and in virtual time. Only
// waits and round trips take time there, so a test's outcome doesn't depend on how busy the machine is, and an hour
// passes in seconds. The clusters are kfake's, and the network is simnet's.
//
// Its tests need the build tag synctests, with which kgo's locks let the clock go on.
package world

import (
	"context"
	"fmt"
	"io"
	"os"
	"runtime/pprof"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Options describe a world.
type Options struct {
	// Net has a latency of 250 µs unless it says otherwise.
	Net simnet.Options
	// Main runs a command line, without the program's name, and returns its exit code. Only package main has one.
	Main func(ctx context.Context, args []string, stdout, stderr io.Writer) int
	// Label goes on the world's goroutines, so that the trace of a panic says what was played.
	Label string
}

// World is one bubble of testing/synctest.
type World struct {
	*testing.T
	Net  *simnet.Network
	main func(ctx context.Context, args []string, stdout, stderr io.Writer) int
}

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

// Run calls f in a new world. All that f has started through the world ends with it, and any goroutine that is left
// then is a fault.
func Run(t *testing.T, o Options, f func(*World)) {
	t.Helper()
	Require(t)
	if o.Net.Latency == 0 {
		o.Net.Latency = 250 * time.Microsecond
	}
	var ticks atomic.Int64
	defer watch(t.Name()+" "+o.Label, &ticks)()
	pprof.Do(t.Context(), pprof.Labels("world", o.Label), func(context.Context) {
		synctest.Test(t, func(t *testing.T) {
			go func() {
				for ; t.Context().Err() == nil; ticks.Add(1) {
					time.Sleep(100 * time.Millisecond)
				}
			}()
			t.Cleanup(func() { time.Sleep(afterlife) })
			f(&World{T: t, Net: simnet.New(o.Net), main: o.Main})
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
				fmt.Fprintf(os.Stderr, "The clock of %s stands still. A goroutine spins, or waits for a sync.Mutex that is held across a wait.\n", name)
				_ = pprof.Lookup("goroutine").WriteTo(os.Stderr, 2)
				os.Exit(3)
			}
		}
	}()
	return func() { close(over) }
}

// Client returns a client on a host. It ends with the world.
func (w *World) Client(on *simnet.Host, bootstrap string, opts ...kgo.Opt) *kgo.Client {
	w.Helper()
	cl, err := kgo.NewClient(append([]kgo.Opt{kgo.SeedBrokers(bootstrap), kgo.Dialer(on.DialContext), kgo.DisableClientMetrics()}, opts...)...)
	require.NoError(w, err)
	w.Cleanup(cl.Close)
	return cl
}
