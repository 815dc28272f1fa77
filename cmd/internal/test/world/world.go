// Package world runs clusters, instances of Lockstep, command lines and clients in one process and in virtual time. Only
// waits and round trips take time there, so a test's outcome doesn't depend on how busy the machine is, and an hour
// passes in seconds. The clusters are kfake's, and the network is simnet's.
//
// [World.Install] builds an installation of any [Shape]. A rig with clusters or addresses of its own fills a [File] itself.
//
// Its tests need the build tag synctests, with which kgo's locks let the clock go on.
package world

import (
	"context"
	"io"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/test/bubble"
	"github.com/lockstep-kafka/lockstep/internal/test/simnet"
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
	*bubble.T
	main    func(ctx context.Context, args []string, stdout, stderr io.Writer) int
	hasACLs atomic.Bool // see hideAuthorizer
}

// Require leaves a test out if it was built without the tag synctests.
func Require(t testing.TB) {
	t.Helper()
	bubble.Require(t)
}

// Run calls f in a new world. All that f has started through the world ends with it, and any goroutine that is left
// then is a fault.
func Run(t *testing.T, o Options, f func(*World)) {
	t.Helper()
	bubble.Run(t, bubble.Options{Net: o.Net, Label: o.Label}, func(t *bubble.T) { f(&World{T: t, main: o.Main}) })
}

// Client returns a client on a host. It ends with the world.
func (w *World) Client(on *simnet.Host, bootstrap string, opts ...kgo.Opt) *kgo.Client {
	w.Helper()
	cl, err := kgo.NewClient(append([]kgo.Opt{
		kgo.SeedBrokers(bootstrap), kgo.Dialer(on.DialContext), kgo.DisableClientMetrics(),
	}, opts...)...)
	require.NoError(w, err)
	w.Cleanup(cl.Close)
	return cl
}
