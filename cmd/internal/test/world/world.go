// Package world runs clusters, Lockstep instances, command lines and clients in one process and in virtual time. Only waits and network
// round trips take virtual time. So a test's outcome doesn't depend on how busy the machine is, and an hour passes in seconds. kfake
// provides the clusters, and simnet provides the network.
//
// [World.Install] builds an installation of any [Shape]. A test that has its own clusters or addresses fills in a [File] itself.
//
// Tests that use this package need the build tag synctests. Without the tag, a goroutine that waits for one of kgo's locks halts the
// virtual clock.
package world

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
)

// Options configures the simulated environment that [Run] creates for a test.
type Options struct {
	// Net configures the simulated network. The default latency is 250 µs.
	Net simnet.Options
	// Main runs a Lockstep command line, without the program's name, and returns its exit code. Only package main has such a function.
	Main func(ctx context.Context, args []string, stdout, stderr io.Writer) int
	// Label is attached to the simulation's goroutines, so that the trace of a panic shows which history was running.
	Label string
	// Tick is [bubble.Options.Tick].
	Tick time.Duration
}

// World is the simulated environment of one test, in which fake Kafka clusters, Lockstep instances and clients run on a simulated network.
// It is one bubble of testing/synctest, so its clock is virtual.
type World struct {
	*bubble.T
	main    func(ctx context.Context, args []string, stdout, stderr io.Writer) int
	hasACLs atomic.Bool // an ACL has been created on some cluster; see hideAuthorizer
}

// Require skips the test if it was built without the tag synctests.
func Require(t testing.TB) {
	t.Helper()
	bubble.Require(t)
}

// Run calls f in a new [World]. Everything that f has started through the World ends when f returns. Any goroutine that is still running
// then fails the test.
func Run(t *testing.T, o Options, f func(*World)) {
	t.Helper()
	bubble.Run(t, bubble.Options{Net: o.Net, Label: o.Label, Tick: o.Tick}, func(t *bubble.T) { f(&World{T: t, main: o.Main}) })
}

// Client returns a Kafka client that runs on the given host. The client is closed when w ends.
func (w *World) Client(on *simnet.Host, bootstrap string, opts ...kgo.Opt) *kgo.Client {
	w.Helper()
	cl, err := kgo.NewClient(append([]kgo.Opt{
		kgo.SeedBrokers(bootstrap), kgo.Dialer(on.DialContext), kgo.DisableClientMetrics(),
	}, opts...)...)
	require.NoError(w, err)
	w.Cleanup(cl.Close)
	return cl
}
