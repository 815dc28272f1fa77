//go:build long

//test:part apps

package libraries_test

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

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
				if said, _ := os.ReadFile(log); t.Failed() {
					t.Log(string(said))
				}
			})
			for _, topic := range []string{app.In, app.Out} {
				require.NoError(t, content.CreateTopic(ctx, at, topic, 2, nil))
			}
			cl, err := kgo.NewClient(kgo.SeedBrokers(at), kgo.DefaultProduceTopic(app.In), kgo.ConsumeTopics(app.Out), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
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
