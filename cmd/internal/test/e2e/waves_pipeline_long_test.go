//go:build long

package e2e_test

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/estate"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
)

// pipelineEnds are a producer that writes numbers to the topic "in", and a sink that reads the topic "out".
type pipelineEnds struct {
	mu            sync.Mutex
	written, sunk []string
	longest       time.Duration // of the producer's waits
}

func (n *pipelineEnds) write(ctx, going context.Context, t *testing.T, cl *kgo.Client) {
	for i := 0; backoff.Sleep(going, 50*time.Millisecond); i++ {
		value, began := strconv.Itoa(i), time.Now()
		if assert.NoError(t, cl.ProduceSync(ctx, &kgo.Record{Topic: "in", Key: []byte(value), Value: []byte(value)}).FirstErr()) {
			n.mu.Lock()
			n.written, n.longest = append(n.written, value), max(n.longest, time.Since(began))
			n.mu.Unlock()
		}
	}
}

func (n *pipelineEnds) sink(ctx context.Context, cl *kgo.Client) {
	for ctx.Err() == nil {
		records := cl.PollFetches(ctx).Records()
		n.mu.Lock()
		for _, r := range records {
			n.sunk = append(n.sunk, string(r.Value))
		}
		n.mu.Unlock()
		if len(records) > 0 {
			_ = cl.CommitUncommittedOffsets(ctx) // the next one makes up for it
		}
	}
}

// waited returns the producer's longest wait since the last call.
func (n *pipelineEnds) waited() (d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	d, n.longest = n.longest, 0
	return d
}

func (n *pipelineEnds) tally() (foreign.Tally, int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return foreign.TallyOf(n.written, n.sunk), len(n.sunk)
}

// A producer, an exactly-once Streams application and a sink move in three waves behind one address. The application moves while
// the copy of its input is behind.
func TestW31APipelineMovesInWavesOnKafka(t *testing.T) {
	ctx := withTimeout(t, 8*time.Minute)
	s := newEstateSite(ctx, t, "in", "out")
	s.configure(estate.Mirror{Name: "dc1", Keys: "topics: {include: [in, out, 'counts-.*']}, " +
		"waves: [{name: sinks, clients: {ids: [sink]}}, {name: counts, clients: {ids: ['counts-.*']}, topics: [out, 'counts-.*']}]"})
	s.Launch()

	log := filepath.Join(s.dir, "streams.log")
	streams, err := foreign.App{Framework: foreign.KafkaStreams, ID: "counts", In: "in", Out: "out", Dir: t.TempDir(), Client: map[string]string{
		"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN",
		"sasl.jaas.config": `org.apache.kafka.common.security.plain.PlainLoginModule required username="app" password="` + clientPassword + `";`,
	}}.Start(ctx, s.front(0), log)
	require.NoError(t, err)
	defer func() { _ = streams.Kill() }()
	client := func(id string, more ...kgo.Opt) *kgo.Client {
		cl, err := kgo.NewClient(append(append(s.way(s.front(0)), kgo.ClientID(id)), more...)...)
		require.NoError(t, err)
		t.Cleanup(cl.Close)
		return cl
	}
	producer := client("producer")
	sink := client("sink", kgo.ConsumerGroup("sink"), kgo.ConsumeTopics("out"), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.DisableAutoCommit())
	var n pipelineEnds
	var writing, reading sync.WaitGroup
	running, end := context.WithCancel(ctx)
	going, rest := context.WithCancel(running)
	defer func() { end(); writing.Wait(); reading.Wait() }()
	writing.Go(func() { n.write(ctx, going, t, producer) })
	reading.Go(func() { n.sink(running, sink) })
	poll := await.Poll{Every: 100 * time.Millisecond, Limit: 2 * time.Minute}
	flows := func() {
		_, was := n.tally()
		poll.Until(ctx, t, "the sink gets records", func() bool { _, now := n.tally(); return now > was+40 })
	}
	move := func(wave string) {
		n.waited()
		out := s.comesTo(ctx, "switch --max-pause 60s --mirror "+wave)
		require.Contains(t, out, "Switched")
		t.Logf("%sMeanwhile the producer has waited for at most %v.", out, n.waited())
	}

	flows()
	t.Log(s.comesTo(ctx, "waves"))
	out, code := s.CLI(ctx, "switch", "--check", "--mirror", "counts")
	require.NotZero(t, code)
	require.Regexp(t, `client "sink" at \S+ of mirror sinks reads topic out of mirror counts`, out)
	move("sinks")
	flows()
	s.comesTo(ctx, "set --mirror dc1 --max-bytes-per-second 1000")
	flows()
	flows()
	move("counts")
	s.comesTo(ctx, "set --mirror dc1 --max-bytes-per-second 0")
	flows()
	move("dc1")
	flows()

	rest()
	writing.Wait()
	poll.Until(ctx, t, "the sink has all numbers", func() bool { tally, _ := n.tally(); return len(tally.Missing) == 0 })
	tally, sunk := n.tally()
	require.Zero(t, tally)
	printed, err := os.ReadFile(log)
	require.NoError(t, err)
	require.NotContains(t, string(printed), "streams DIED")
	require.Contains(t, s.comesTo(ctx, "late list --all"), "no late records")
	t.Logf("%d numbers were counted exactly once", sunk)
}
