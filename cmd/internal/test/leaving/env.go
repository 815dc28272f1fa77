// Package leaving tests `lockstep detach`, and the fill and `lockstep recopy` that come before a detach.
//
// The package's own tests run the built binary between real clusters. The exported test scenarios also run in virtual time. The tests of
// cmd/internal/cli start those runs, because they can call the command line's code.
package leaving

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
	"github.com/lockstep-kafka/lockstep/internal/test/fakekafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
)

// Env is the environment in which a detach test runs: two real or fake clusters, and the Lockstep program that mirrors between them.
type Env struct {
	e2e.Setup
	program e2e.Program
	fake    *kfake.Cluster // the destination, or nil if the clusters are real
}

// elect raises the leader epoch of a topic's first partition. On real clusters elect does nothing, because a single real broker can't have
// an election without an outage.
func (s Env) elect(topic string) error {
	if s.fake == nil {
		return nil
	}
	return s.fake.MoveTopicPartition(topic, 0, 0)
}

func fakeClusters(t testing.TB, p e2e.Program) Env {
	start := func(id string) *kfake.Cluster { return fakekafka.Start(t, kfake.NumBrokers(1), kfake.ClusterID(id)) }
	src, dst := start("old"), start("new")
	return Env{program: p, fake: dst, Setup: e2e.Setup{
		Older:  e2e.WithoutFront,
		Source: &testkafka.Cluster{}, SourceBootstrap: src.ListenAddrs()[0],
		Destination: &testkafka.Cluster{}, DestinationBootstrap: dst.ListenAddrs()[0],
	}}
}

// InWorld runs a test scenario between fake clusters, in virtual time. main runs a lockstep command.
func InWorld(t *testing.T, main func(ctx context.Context, args []string, stdout, stderr io.Writer) int, scenario func(testing.TB, Env)) {
	world.Run(t, world.Options{}, func(w *world.World) { scenario(w, fakeClusters(w, &virtualProgram{w: w, main: main})) })
}

// virtualProgram is an [e2e.Program] that runs Lockstep's current code inside the test's process, on a simulated network and in virtual
// time. It lets the detach tests run without a built binary.
type virtualProgram struct {
	w        *world.World
	main     func(ctx context.Context, args []string, stdout, stderr io.Writer) int
	prepared int
}

func (v *virtualProgram) Prepare(testing.TB) *testkafka.Ports {
	v.prepared++
	return &testkafka.Ports{First: 20000 + 16*v.prepared}
}

func (v *virtualProgram) Serve(t testing.TB, config, log string) (e2e.Process, error) {
	i, err := v.w.Serve("new", config, log)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { // Check that the instance shuts down cleanly, because the simulation's own cleanup would only kill it.
		if i.Alive() && assert.NoError(t, i.Stop(time.Minute)) {
			assert.NoError(t, i.Err())
		}
	})
	return i, nil
}

func (v *virtualProgram) Run(ctx context.Context, _ testing.TB, args []string, stdout, stderr io.Writer) (int, error) {
	return v.main(ctx, args, stdout, stderr), nil
}
