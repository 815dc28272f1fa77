package worlds

import (
	"crypto/rand"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/cmd/internal/cli"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/world"
)

// onTwoWaves calls f with the idle waves one and two, which have the topics a and b. write adds records to each partition of a topic.
func onTwoWaves(t *testing.T, f func(s *estate.Deployment, write func(topic string, records, bytes int))) {
	t.Parallel()
	world.Run(t, world.Options{Main: cli.Execute}, func(w *world.World) {
		keys := estate.WithWaves("{name: one, clients: {ids: [one]}, topics: [a]}", "{name: two, clients: {ids: [two]}, topics: [b]}")
		s := estate.Start(w, estate.Options{
			Shape:   world.Alone,
			Topics:  []string{"a", "b"},
			Mirrors: []estate.Mirror{{Name: "dc1", Keys: keys}},
		})
		cl := s.Connect("writer", s.Source.Addr(0), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		s.ExpectEventually("switch --mirror one --check", 0, "Ready to switch: yes")
		f(s, func(topic string, records, bytes int) {
			for n := range 2 * records {
				r := &kgo.Record{Topic: topic, Partition: int32(n % 2), Value: make([]byte, bytes)}
				_, _ = rand.Read(r.Value)
				require.NoError(s, cl.ProduceSync(s.Context(), r).FirstErr())
			}
		})
	})
}

func TestAWavesLimitHoldsBackNoOtherWave(t *testing.T) {
	for _, limited := range []string{"one", "dc1"} {
		t.Run(limited, func(t *testing.T) {
			onTwoWaves(t, func(s *estate.Deployment, write func(string, int, int)) {
				s.Expect("set --mirror "+limited+" --max-bytes-per-second 64KiB", 0, "")
				time.Sleep(2 * time.Second)
				write("a", 20, 100_000)
				write("b", 20, 100_000)
				time.Sleep(3 * time.Second)
				require.Zero(s, copied(s, "b"))
				require.Equal(s, limited == "one", copied(s, "a") < 0)

				s.Expect("set --mirror "+limited+" --max-bytes-per-second config", 0, "")
				time.Sleep(3 * time.Second)
				require.Zero(s, copied(s, "a"))
			})
		})
	}
}

func TestASwitchWaitsForNoWriteOfAnotherWave(t *testing.T) {
	onTwoWaves(t, func(s *estate.Deployment, write func(string, int, int)) {
		id, over := s.Destination.TopicInfo("b").TopicID, make(chan struct{})
		defer close(over)
		var hanging atomic.Int32
		s.Destination.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
			if slices.ContainsFunc(r.(*kmsg.ProduceRequest).Topics, func(t kmsg.ProduceRequestTopic) bool { return t.Topic == "b" || t.TopicID == id }) {
				hanging.Add(1)
				s.Destination.SleepControl(func() { <-over })
			}
			return nil, nil, false
		})
		// With one instance and one leader, both topics have the same writer.
		s.Kill(1)
		s.ExpectEventually("forget front-1", 0, "")
		for _, topic := range []string{"a", "b"} {
			for p := range int32(2) {
				require.NoError(s, s.Destination.MoveTopicPartition(topic, p, 0))
			}
		}
		time.Sleep(time.Minute)
		write("b", 1, 10)
		time.Sleep(time.Second)
		write("a", 1, 10)
		time.Sleep(time.Second)
		require.Positive(s, hanging.Load())
		require.Negative(s, copied(s, "a"), "it waits behind the other wave's write")
		s.Expect("switch --mirror one --max-pause 2s", 0, "Switched")
		require.Zero(s, copied(s, "a"))
	})
}
