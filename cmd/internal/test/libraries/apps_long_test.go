//go:build long

//test:part apps

package libraries_test

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/e2e"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// Without Lockstep, each application's output is exact over a restart. So what other tests find is not the applications' own fault.
func TestAppsAtABroker(t *testing.T) {
	at := testkafka.Start(t, testkafka.Options{Props: map[string]string{"broker.session.timeout.ms": "30000"}}).Bootstrap()
	for _, f := range []foreign.Framework{foreign.KafkaStreams, foreign.Connect, foreign.Flink} {
		t.Run(string(f), func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			app := foreign.App{Framework: f, ID: string(f), In: string(f) + "-in", Out: string(f) + "-out", Dir: t.TempDir()}
			log := filepath.Join(app.Dir, "log")
			t.Cleanup(func() {
				said, _ := os.ReadFile(log)
				if t.Failed() {
					t.Log(string(said))
				}
			})
			for _, topic := range []string{app.In, app.Out} {
				require.NoError(t, content.CreateTopic(ctx, at, topic, 2, nil))
			}
			cl, err := kgo.NewClient(kgo.SeedBrokers(at), kgo.DefaultProduceTopic(app.In),
				kgo.ConsumeTopics(app.Out), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
			require.NoError(t, err)
			defer cl.Close()
			var inputs, outputs []string
			for range 2 {
				for range 25 {
					inputs = append(inputs, strconv.Itoa(len(inputs)))
					require.NoError(t, cl.ProduceSync(ctx, kgo.StringRecord(inputs[len(inputs)-1])).FirstErr())
				}
				p, err := app.Start(ctx, at, log)
				require.NoError(t, err)
				t.Cleanup(func() { _ = p.Kill() })
				for len(foreign.TallyOf(inputs, outputs).Missing) > 0 {
					require.NoError(t, ctx.Err())
					require.True(t, p.Alive())
					poll, cancel := context.WithTimeout(ctx, time.Second)
					cl.PollFetches(poll).EachRecord(func(r *kgo.Record) { outputs = append(outputs, string(r.Value)) })
					cancel()
				}
				require.NoError(t, p.Stop(time.Minute))
			}
			require.Zero(t, foreign.TallyOf(inputs, outputs))
		})
	}
}

// The members of a streams group can't move along. So the application's first commit after a switch fails, and it leaves a group that
// the new cluster knows only as offsets.
func TestStreamsWithItsOwnProtocolGoesOnAfterSwitches(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	start := func(name string) *testkafka.Cluster {
		return testkafka.Start(t, testkafka.Options{Name: name, Props: map[string]string{"broker.session.timeout.ms": "30000"}})
	}
	primary, standby := start("primary"), start("standby")
	app := foreign.App{
		Framework: foreign.KafkaStreams, ID: "app", In: "app-in",
		Out: "app-out", Dir: t.TempDir(), Client: map[string]string{
			"group.protocol": "streams", "commit.interval.ms": "100", // the default of exactly_once_v2, which comes before the next heartbeat
		},
	}
	for _, topic := range []string{app.In, app.Out} {
		require.NoError(t, content.CreateTopic(ctx, primary.Bootstrap(), topic, 2, nil))
	}
	l := e2e.Start(t, usersBinary(t), e2e.Setup{Source: primary, Destination: standby, Include: []string{"app-.*"}})
	log := filepath.Join(app.Dir, "log")
	p, err := app.Start(ctx, l.Bootstrap(), log)
	require.NoError(t, err)
	t.Cleanup(func() { _ = p.Kill() })
	cl, err := kgo.NewClient(kgo.SeedBrokers(l.Bootstrap()),
		kgo.DefaultProduceTopic(app.In), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()),
		kgo.ConsumeTopics(app.Out), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.MetadataMinAge(time.Second))
	require.NoError(t, err)
	defer cl.Close()

	var written atomic.Int64
	feeding, endFeed := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer endFeed()
	wg.Go(func() {
		for backoff.Sleep(feeding, 50*time.Millisecond) && assert.NoError(t, cl.ProduceSync(ctx, kgo.StringRecord(fmt.Sprint(written.Load()))).FirstErr()) {
			written.Add(1)
		}
	})
	var inputs, outputs []string
	awaitOutputs := func(n int64) {
		for len(inputs) < int(n) {
			inputs = append(inputs, strconv.Itoa(len(inputs)))
		}
		for len(foreign.TallyOf(inputs, outputs).Missing) > 0 {
			said, err := os.ReadFile(log)
			require.NoError(t, cmp.Or(err, ctx.Err()), "%s", said)
			require.NotContains(t, string(said), "streams DIED")
			poll, cancel := context.WithTimeout(ctx, time.Second)
			cl.PollFetches(poll).EachRecord(func(r *kgo.Record) { outputs = append(outputs, string(r.Value)) })
			cancel()
		}
	}
	const more = 20 // reaches every partition
	awaitOutputs(more)
	listed, err := kadm.NewClient(cl).ListGroupsByType(ctx, []string{"streams"})
	require.NoError(t, err)
	require.Contains(t, listed, app.ID)
	for _, to := range []string{e2e.Standby, e2e.Primary} {
		l.Switch(ctx, "--to", to)
		awaitOutputs(written.Load() + more)
	}
	endFeed()
	wg.Wait()
	awaitOutputs(written.Load())
	require.Zero(t, foreign.TallyOf(inputs, outputs))
}
