//go:build long

//test:part apps

package e2e_test

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"strings"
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

// numberWriter is a producer that writes numbers to the topic "in".
type numberWriter struct {
	mu      sync.Mutex
	written []string
	longest time.Duration // of its waits
}

func (n *numberWriter) write(ctx, going context.Context, t *testing.T, cl *kgo.Client) {
	for i := 0; backoff.Sleep(going, 50*time.Millisecond); i++ {
		value, began := strconv.Itoa(i), time.Now()
		if assert.NoError(t, cl.ProduceSync(ctx, &kgo.Record{Topic: "in", Key: []byte(value), Value: []byte(value)}).FirstErr()) {
			n.mu.Lock()
			n.written, n.longest = append(n.written, value), max(n.longest, time.Since(began))
			n.mu.Unlock()
		}
	}
}

// waited returns the longest wait since the last call.
func (n *numberWriter) waited() (d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	d, n.longest = n.longest, 0
	return d
}

const pipelineWaves = "topics: {include: ['.*']}, waves: [" +
	"{name: sinks, clients: {ids: ['', 'connector-.*', 'sink-.*']}, topics: [copied, 'sink-.*']}, " +
	"{name: counts, clients: {ids: ['counts-.*']}, topics: [out, 'counts-.*']}]"

// A producer, an exactly-once Streams application and a Connect sink move in three waves behind one address. Without zero_loss,
// the application moves while the copy of its input is behind.
func TestW31APipelineMovesInWavesOnKafka(t *testing.T) {
	t.Run("one destination", func(t *testing.T) {
		ctx := withTimeout(t, 8*time.Minute)
		s := newEstateSite(ctx, t, "in", "out", "copied")
		s.configure(estate.Mirror{Name: "dc1", Keys: pipelineWaves})
		s.movePipeline(ctx, func(flows, move func()) {
			s.comesTo(ctx, "set --mirror dc1 --max-bytes-per-second 1000")
			flows()
			flows()
			move()
			s.comesTo(ctx, "set --mirror dc1 --max-bytes-per-second 0")
		})
		require.Contains(t, s.comesTo(ctx, "late list --all"), "no diverged records")
	})
	t.Run("protected at two sites", func(t *testing.T) {
		ctx := withTimeout(t, 8*time.Minute)
		s := newEstateSite(ctx, t, "in", "out", "copied")
		s.configureSites(pipelineWaves + estate.Protected)
		s.movePipeline(ctx, func(_, move func()) {
			move()
			await.Poll{Every: time.Second, Limit: time.Minute}.Until(ctx, t, "both clusters' topics are protected", func() bool {
				out, code := s.CLI(ctx, "status", "--check")
				return code == 0 && strings.Contains(out, "on cluster old: 1 topic protected now (in). Transactions are protected. "+
					"Zero loss on cluster new: 7 topics protected now")
			})
		})
	})
}

// movePipeline leaves it to second when the second wave moves.
func (s *estateSite) movePipeline(ctx context.Context, second func(flows, move func())) {
	t := s.t
	s.Launch()
	start := func(a foreign.App) (log string) {
		a.Client = map[string]string{
			"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN",
			"sasl.jaas.config": `org.apache.kafka.common.security.plain.PlainLoginModule required username="app" password="` +
				clientPassword + `";`,
		}
		log = filepath.Join(a.Dir, "log")
		process, err := a.Start(ctx, s.front(0), log)
		require.NoError(t, err)
		t.Cleanup(func() { _ = process.Kill() })
		return log
	}
	sink := foreign.App{Framework: foreign.Connect, ID: "sink", In: "out", Out: "copied", Dir: t.TempDir()}
	logs := []string{start(foreign.App{Framework: foreign.KafkaStreams, ID: "counts", In: "in", Out: "out", Dir: t.TempDir()}), start(sink)}
	sunk := func() []string { // a line has a number and its count
		text, _ := os.ReadFile(filepath.Join(sink.Dir, "lines"))
		return strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' })
	}
	producer, err := kgo.NewClient(append(s.way(s.front(0)), kgo.ClientID("producer"))...)
	require.NoError(t, err)
	defer producer.Close()
	var n numberWriter
	var writing sync.WaitGroup
	going, rest := context.WithCancel(ctx)
	defer func() { rest(); writing.Wait() }()
	writing.Go(func() { n.write(ctx, going, t, producer) })
	poll := await.Poll{Every: 100 * time.Millisecond, Limit: 2 * time.Minute}
	flows := func() {
		was := len(sunk())
		poll.Until(ctx, t, "the sink gets records", func() bool { return len(sunk()) > was+40 })
	}
	move := func(wave string) {
		n.waited()
		require.Contains(t, s.comesTo(ctx, "switch --max-pause 60s --mirror "+wave), "Switched")
		t.Logf("While %s moved, the producer has waited for at most %v.", wave, n.waited())
	}

	s.committed(ctx, s.source, "copied", 1) // both connectors run
	flows()
	require.Contains(t, s.comesTo(ctx, "waves"), "has 3 applications to move, in 3 waves")
	out, code := s.CLI(ctx, "switch", "--check", "--mirror", "counts")
	require.NotZero(t, code)
	require.Regexp(t, `client "connector-consumer-sink-0" at \S+ of wave sinks reads topic out of wave counts`, out)
	move("sinks")
	flows()
	second(flows, func() { move("counts") })
	flows()
	move("dc1")
	flows()

	rest()
	writing.Wait()
	poll.Until(ctx, t, "the sink has all numbers", func() bool { return len(foreign.TallyOf(n.written, sunk()).Missing) == 0 })
	require.Zero(t, foreign.TallyOf(n.written, s.committed(ctx, s.front(0), "out", len(n.written))))
	for _, log := range logs {
		printed, err := os.ReadFile(log)
		require.NoError(t, err)
		require.NotContains(t, string(printed), " DIED")
		require.NotContains(t, string(printed), "out of range")
	}
	t.Logf("%d numbers were counted exactly once, and the sink has %d lines.", len(n.written), len(sunk()))
}

// committed returns the values of a topic that has at least so many.
func (s *estateSite) committed(ctx context.Context, address, topic string, least int) (values []string) {
	cl, err := kgo.NewClient(append(s.way(address), kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
	require.NoError(s.t, err)
	defer cl.Close()
	for more := true; more && ctx.Err() == nil; {
		brief, cancel := context.WithTimeout(ctx, 2*time.Second)
		records := cl.PollFetches(brief).Records()
		cancel()
		for _, r := range records {
			values = append(values, string(r.Value))
		}
		more = len(records) > 0 || len(values) < least
	}
	return values
}
