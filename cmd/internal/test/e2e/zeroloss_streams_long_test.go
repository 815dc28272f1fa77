//go:build long

//test:part exactly-once

package e2e_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/test/await"
	"github.com/lockstep-kafka/lockstep/internal/test/foreign"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/zeroloss"
)

// One Kafka Streams application counts through a repartition topic and a store, and is never restarted. Each site dies in
// turn, then each cluster alone, and so on. LOCKSTEP_DEATHS sets the number of deaths for each transaction version.
func TestStreamsIsExactThroughLostClusters(t *testing.T) {
	deaths, err := strconv.Atoi(cmp.Or(os.Getenv("LOCKSTEP_DEATHS"), "4"))
	require.NoError(t, err)
	for _, version := range []int16{1, 2} {
		t.Run(fmt.Sprint("transaction.version=", version), func(t *testing.T) {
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
				m.protectsTransactions()
				app.keepsUp()
				t.Logf("After %d deaths, the application is exact.", n)
				dies, wholeSite := m.inUse.name, n%4 < 2
				report := m.die(wholeSite)
				app.busy.Store(false)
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
		updated, err := adminOf(c.T, p.kafka).UpdateFeatures(c.ctx, false, kadm.FeatureUpdate{
			Feature:         "transaction.version",
			MaxVersionLevel: version,
			UpgradeType:     safeDowngrade,
		})
		require.NoError(c, err)
		require.NoError(c, updated.Error())
	}
}

// protectsTransactions asks over HTTP, because a command for each look would take the brokers' CPU.
func (m *mortal) protectsTransactions() {
	m.Helper()
	require.NoError(m, await.Poll{Every: 300 * time.Millisecond, Limit: 2 * time.Minute}.For(m.ctx, func(ctx context.Context) error {
		var v verdict.Result
		if err := plot.Get(ctx, http.DefaultClient, "http://"+m.other(m.inUse).machines[0].host+":9644/v1/verdict", &v); err != nil {
			return err
		}
		z := v.ZeroLoss
		all := z != nil && !slices.ContainsFunc(z.Topics, func(t zeroloss.TopicProtection) bool { return !t.Protected })
		return await.Unless(all && z.Transactions != nil && z.Transactions.Protected, "%+v %+v", z, v.Troubles)
	}))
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
	busy     atomic.Bool // the input comes 25 times a second, and not once

	mu   sync.Mutex
	read []string // as it has come, through all deaths
}

func (m *mortal) startStreamsApp() *streamsApp {
	dir := m.TempDir()
	c := &streamsApp{mortal: m, log: filepath.Join(dir, "streams.log")}
	var err error
	c.process, err = foreign.App{
		Framework: foreign.KafkaStreams, ID: counter,
		In: numbers, Out: counts, Dir: dir, Client: map[string]string{
			"commit.interval.ms": "100", "session.timeout.ms": "6000", "heartbeat.interval.ms": "500", "reconnect.backoff.max.ms": "500",
			"retry.backoff.max.ms": "300", "repartition.purge.interval.ms": "2000",
		},
	}.Start(m.ctx, m.address(), c.log)
	require.NoError(m, err)
	m.Cleanup(func() {
		_ = c.process.Kill()
		if m.Failed() {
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
	// While no balancer responds, franz-go may give up the records that it has never sent. The application can't get those.
	var send func(value string)
	send = func(value string) {
		producer.Produce(ctx, kgo.StringRecord(value), func(_ *kgo.Record, err error) {
			if err != nil && ctx.Err() == nil && !errors.Is(err, kgo.ErrClientClosed) {
				time.AfterFunc(time.Second, func() { send(value) })
			}
		})
	}
	writing.Go(func() {
		for n := 0; backoff.Sleep(input, 40*time.Millisecond); n++ {
			if c.busy.Load() || n%25 == 0 {
				send(fmt.Sprint(c.sent.Add(1)))
			}
		}
	})
	reader := c.client(kgo.ConsumeTopics(counts))
	reading.Go(func() {
		for ctx.Err() == nil {
			reader.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
				c.mu.Lock()
				defer c.mu.Unlock()
				c.read = append(c.read, string(r.Value))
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

// keepsUp waits for the output of all inputs up to one that is yet to be sent, so that the next death meets transactions at every
// stage. No output may come twice, or with a wrong count.
func (c *streamsApp) keepsUp() {
	c.Helper()
	c.busy.Store(true)
	wanted := int(c.sent.Load()) + 25
	require.NoError(c, await.Poll{Every: 170 * time.Millisecond, Limit: 2 * time.Minute}.For(c.ctx, func(context.Context) error {
		text, err := os.ReadFile(c.log)
		if err != nil || !c.process.Alive() || strings.Contains(string(text), "streams DIED") {
			return await.Permanent(errors.Join(errors.New("the application has ended"), err))
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		inputs := c.inputs()
		t := foreign.TallyOf(inputs, c.read)
		if len(t.Repeated)+len(t.Wrong) > 0 {
			return await.Permanent(fmt.Errorf("the output is not exact: %+v", t))
		}
		return await.Unless(len(inputs) >= wanted && (len(t.Missing) == 0 || t.Missing[0] > wanted), "inputs lack their output: %v",
			t.Missing)
	}))
}

func (c *streamsApp) inputs() (all []string) {
	for n := range c.sent.Load() {
		all = append(all, fmt.Sprint(n+1))
	}
	return all
}

// isExact judges what the last cluster has, and what the reader has got on the way.
func (c *streamsApp) isExact() {
	c.endInput()
	require.NoError(c, await.Poll{Every: 200 * time.Millisecond, Limit: time.Minute}.For(c.ctx, func(context.Context) error {
		c.mu.Lock()
		defer c.mu.Unlock()
		return await.Unless(int64(len(c.read)) >= c.sent.Load(), "%d outputs of %d have come", len(c.read), c.sent.Load())
	}))
	inputs := c.inputs()
	cl, kept := c.client(kgo.ConsumeTopics(numbers, counts)), map[string][]string{}
	for quiet := false; !quiet; {
		ctx, cancel := context.WithTimeout(c.ctx, 3*time.Second)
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
