//go:build long

package e2e_test

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
)

// One Kafka Streams application counts through a repartition topic and a store, and is never restarted. Each site dies in
// turn, then each cluster alone, and so on. LOCKSTEP_DEATHS sets the number of deaths for each transaction version.
func TestStreamsIsExactThroughLostClusters(t *testing.T) {
	deaths, err := strconv.Atoi(cmp.Or(os.Getenv("LOCKSTEP_DEATHS"), "4"))
	require.NoError(t, err)
	for _, version := range []int16{1, 2} {
		t.Run(fmt.Sprint("transaction.version=", version), func(t *testing.T) {
			t.Parallel()
			m := newMortal(t, mortalOptions{deaths: 2 * deaths, flags: "--zero-loss-transactions", prepare: func(c *country) {
				for _, p := range c.sites {
					c.setTransactionVersion(p, version)
				}
				for _, topic := range []string{numbers, counts} {
					require.NoError(t, content.CreateTopic(c.ctx, c.sites[0].kafka.Bootstrap(), topic, 2, kept()))
				}
			}})
			m.agree(m.inUse)
			app := m.startStreamsApp()
			for n := range deaths {
				began := time.Now()
				if n > 0 {
					m.revive()
				}
				m.follows(`Zero loss: \d+ topics protected now.*Transactions\s+are\s+protected`)
				app.keepsUp()
				dies, wholeSite := m.inUse.name, n%4 < 2
				report := m.die(wholeSite)
				require.Contains(t, report, "every transaction that passed a front is whole with its offsets")
				t.Logf("Death %d, of %s (whole site: %t), took %s. The application has had %d inputs.",
					n+1, dies, wholeSite, time.Since(began).Round(time.Second), app.sent.Load())
			}
			require.Equal(t, version == 2, app.raisesItsEpoch())
			app.isExact()
		})
	}
}

const numbers, counts = "numbers", "counts"

func (c *country) setTransactionVersion(p *place, version int16) {
	const safeDowngrade = 2
	if version < 2 { // which is the default
		updated, err := adminOf(c.T, p.kafka).UpdateFeatures(c.ctx, false, kadm.FeatureUpdate{Feature: "transaction.version", MaxVersionLevel: version, UpgradeType: safeDowngrade})
		require.NoError(c, err)
		require.NoError(c, updated.Error())
	}
}

// raisesItsEpoch reports whether the application's commits do that, as they do only with KIP-890.
func (c *streamsApp) raisesItsEpoch() bool {
	adm := adminOf(c.T, c.inUse.kafka)
	var epochs [2]int
	for i := range epochs {
		c.keepsUp()
		described, err := adm.DescribeTransactions(c.ctx)
		require.NoError(c, err)
		for id, t := range described {
			if strings.HasPrefix(id, counter) {
				epochs[i] += int(t.ProducerEpoch)
			}
		}
	}
	return epochs[1] > epochs[0]
}

const counter = "counter"

// streamsApp is the application, a producer of its input, and a reader of its output.
type streamsApp struct {
	*mortal
	process  *testkafka.Process
	log      string
	endInput func()
	sent     atomic.Int64

	mu   sync.Mutex
	read []string // as it has come, through all deaths
	last int64    // the highest input among that
}

func (m *mortal) startStreamsApp() *streamsApp {
	dir := m.TempDir()
	c := &streamsApp{mortal: m, log: filepath.Join(dir, "streams.log")}
	var err error
	c.process, err = foreign.App{Framework: foreign.KafkaStreams, ID: counter, In: numbers, Out: counts, Dir: dir, Client: map[string]string{
		"commit.interval.ms": "50", "session.timeout.ms": "6000", "heartbeat.interval.ms": "500", "reconnect.backoff.max.ms": "500",
		"retry.backoff.max.ms": "300", "repartition.purge.interval.ms": "2000",
	}}.Start(m.ctx, m.address(), c.log)
	require.NoError(m, err)
	m.Cleanup(func() {
		if _ = c.process.Kill(); m.Failed() {
			text, _ := os.ReadFile(c.log) // the test has failed anyway
			m.Log(testkafka.Tail(string(text), 60))
		}
	})

	ctx, cancel := context.WithCancel(m.ctx)
	input, endInput := context.WithCancel(ctx)
	var reading, writing sync.WaitGroup
	m.Cleanup(func() { cancel(); reading.Wait(); writing.Wait() })
	producer := c.client(kgo.DefaultProduceTopic(numbers), kgo.RecordPartitioner(kgo.RoundRobinPartitioner()))
	c.endInput = func() { endInput(); writing.Wait(); require.NoError(m, producer.Flush(ctx)) }
	writing.Go(func() {
		for backoff.Sleep(input, 20*time.Millisecond) {
			producer.Produce(ctx, kgo.StringRecord(fmt.Sprint(c.sent.Add(1))), nil)
		}
	})
	reader := c.client(kgo.ConsumeTopics(counts))
	reading.Go(func() {
		for ctx.Err() == nil {
			reader.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
				var n int64
				_, _ = fmt.Sscan(string(r.Value), &n) // the tally finds any other output
				c.mu.Lock()
				defer c.mu.Unlock()
				c.read, c.last = append(c.read, string(r.Value)), max(c.last, n)
			})
		}
	})
	return c
}

// client is at neither site.
func (c *streamsApp) client(opts ...kgo.Opt) *kgo.Client {
	return groupClient(c.T, c.address(), append(opts, kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.UnknownTopicRetries(-1), kgo.RetryBackoffFn(func(int) time.Duration { return 100 * time.Millisecond }))...)
}

// keepsUp waits for the output of an input that is yet to be sent, so that the next death meets transactions at every stage.
func (c *streamsApp) keepsUp() {
	c.Helper()
	wanted := c.sent.Load() + 25
	until(c.ctx, c.T, "the application keeps up", func() bool {
		require.True(c, c.process.Alive())
		text, err := os.ReadFile(c.log)
		require.NoError(c, err)
		require.NotContains(c, string(text), "streams DIED")
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.last >= wanted
	})
}

// isExact judges what the last cluster has, and what the reader has got on the way.
func (c *streamsApp) isExact() {
	c.endInput()
	var inputs []string
	for n := range c.sent.Load() {
		inputs = append(inputs, fmt.Sprint(n+1))
	}
	cl, kept := c.client(kgo.ConsumeTopics(numbers, counts)), map[string][]string{}
	for quiet := false; !quiet; {
		ctx, cancel := context.WithTimeout(c.ctx, 5*time.Second)
		cl.PollFetches(ctx).EachRecord(func(r *kgo.Record) { kept[r.Topic] = append(kept[r.Topic], string(r.Value)) })
		quiet = ctx.Err() != nil
		cancel()
	}
	require.Zero(c, foreign.TallyOf(inputs, kept[numbers]), "the input")
	require.Zero(c, foreign.TallyOf(inputs, kept[counts]), "the output")
	c.mu.Lock()
	defer c.mu.Unlock()
	require.Zero(c, foreign.TallyOf(inputs, c.read), "what the reader has got")
	c.Logf("Each of %d inputs has one output with the right count.", len(inputs))
}
