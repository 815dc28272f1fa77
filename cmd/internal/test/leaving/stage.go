// Package leaving tests `lockstep detach`, and the fill and recopy that come before it.
//
// Its own tests run the binary between real clusters. The exported stories also play in virtual time, from the tests of
// cmd/internal/cli, which have the command line.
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

// Stage is where a story plays: two clusters, and the program that runs between them.
type Stage struct {
	e2e.Setup
	program e2e.Program
	fake    *kfake.Cluster // the destination, unless that is real
}

// elect raises the leader epoch of a topic's first partition. A single real broker has no election without an outage.
func (s Stage) elect(topic string) error {
	if s.fake == nil {
		return nil
	}
	return s.fake.MoveTopicPartition(topic, 0, 0)
}

func fakeClusters(t testing.TB, p e2e.Program) Stage {
	start := func(id string) *kfake.Cluster { return fakekafka.Start(t, kfake.NumBrokers(1), kfake.ClusterID(id)) }
	src, dst := start("old"), start("new")
	return Stage{program: p, fake: dst, Setup: e2e.Setup{
		Older:  e2e.WithoutFront,
		Source: &testkafka.Cluster{}, SourceBootstrap: src.ListenAddrs()[0],
		Destination: &testkafka.Cluster{}, DestinationBootstrap: dst.ListenAddrs()[0],
	}}
}

// InWorld plays a story between fake clusters, in virtual time. main runs a command line.
func InWorld(t *testing.T, main func(ctx context.Context, args []string, stdout, stderr io.Writer) int, story func(testing.TB, Stage)) {
	world.Run(t, world.Options{}, func(w *world.World) { story(w, fakeClusters(w, &virtual{w: w, main: main})) })
}

// virtual runs today's code in a world.
type virtual struct {
	w        *world.World
	main     func(ctx context.Context, args []string, stdout, stderr io.Writer) int
	prepared int
}

func (v *virtual) Prepare(testing.TB) *testkafka.Ports {
	v.prepared++
	return &testkafka.Ports{First: 20000 + 16*v.prepared}
}

func (v *virtual) Serve(t testing.TB, config, log string) (e2e.Process, error) {
	i, err := v.w.Serve("new", config, log)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { // the world would only kill it
		if i.Alive() && assert.NoError(t, i.Stop(time.Minute)) {
			assert.NoError(t, i.Err())
		}
	})
	return i, nil
}

func (v *virtual) Run(ctx context.Context, _ testing.TB, args []string, stdout, stderr io.Writer) (int, error) {
	return v.main(ctx, args, stdout, stderr), nil
}
