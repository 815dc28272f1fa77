package leaving

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/detach/fill"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// createAt creates a topic on the source whose partitions are empty and begin at the offset start.
func (s *migration) createAt(ctx context.Context, topic string, partitions int32, start int64) {
	s.Helper()
	require.NoError(s, content.CreateTopic(ctx, s.source, topic, partitions, nil))
	cl := s.client(s.source)
	for p := range partitions {
		s.until(ctx, "the source's log begins far up", func() bool {
			end, _ := fill.Partition{Client: cl, Topic: topic, Partition: p}.Advance(ctx, start, time.Minute)
			return end == start
		})
	}
}

// openTransaction writes the numbers from first to end-1 in one transaction. The returned function commits or aborts the transaction.
func (s *migration) openTransaction(ctx context.Context, at, topic string, first, end int) func(kgo.TransactionEndTry) {
	s.Helper()
	cl := s.client(at, kgo.TransactionalID(fmt.Sprint(topic, first)), kgo.TransactionTimeout(10*time.Minute))
	require.NoError(s, cl.BeginTransaction())
	for n := first; n < end; n++ {
		require.NoError(s, cl.ProduceSync(ctx, numbered(topic, n)).FirstErr())
	}
	return func(how kgo.TransactionEndTry) {
		require.NoError(s, cl.EndTransaction(ctx, how))
		cl.Close()
	}
}

func numbered(topic string, n int) *kgo.Record {
	return &kgo.Record{Topic: topic, Key: []byte(strconv.Itoa(n)), Value: []byte(strconv.Itoa(n))}
}

// backgroundClient is a producer or a consumer that a test runs on its own goroutine. It keeps the records that it has written or read, for
// the test's checks.
type backgroundClient struct {
	stop func()
	mu   sync.Mutex
	recs []*kgo.Record
}

func (s *migration) startClient(
	ctx context.Context,
	cl *kgo.Client,
	pause time.Duration,
	round func(turn context.Context) []*kgo.Record,
) *backgroundClient {
	r, done := &backgroundClient{}, make(chan struct{})
	turn, cancel := context.WithCancel(ctx)
	go func() {
		defer close(done)
		for backoff.Sleep(turn, pause) {
			recs := round(turn)
			r.mu.Lock()
			r.recs = append(r.recs, recs...)
			r.mu.Unlock()
		}
	}()
	r.stop = sync.OnceFunc(func() { cancel(); <-done; cl.CloseAllowingRebalance() })
	s.Cleanup(r.stop)
	return r
}

func (r *backgroundClient) records() []*kgo.Record {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.recs)
}

// awaitProgress waits until each client has written or read at least three more records.
func (s *migration) awaitProgress(ctx context.Context, clients ...*backgroundClient) {
	s.Helper()
	for _, r := range clients {
		had := len(r.records())
		s.until(ctx, "a client goes on", func() bool { return len(r.records()) > had+2 })
	}
}

// startProducer starts a producer that writes numbers to partition 0, beginning with first. If the producer uses transactions, it aborts
// every fourth transaction.
func (s *migration) startProducer(
	ctx context.Context,
	at, topic string,
	first int,
	pause time.Duration,
	transactions bool,
) *backgroundClient {
	opts := []kgo.Opt{kgo.ClientID("writer")}
	if transactions {
		opts = append(opts, kgo.TransactionalID("writer-"+topic), kgo.TransactionTimeout(5*time.Minute))
	}
	cl, n := s.client(at, opts...), first-1
	return s.startClient(ctx, cl, pause, func(context.Context) []*kgo.Record {
		n++
		r, commit := numbered(topic, n), !transactions || n%4 > 0
		if transactions {
			_ = cl.BeginTransaction() // If this fails, the write fails too.
		}
		err := cl.ProduceSync(ctx, r).FirstErr()
		if transactions && err == nil {
			err = cl.EndTransaction(ctx, kgo.TransactionEndTry(commit))
		}
		if ctx.Err() != nil || !assert.NoError(s, err, topic) || !commit {
			return nil
		}
		return []*kgo.Record{r}
	})
}

// startConsumer starts a group member that commits after each poll. The test fails if the member's offset is ever out of range.
func (s *migration) startConsumer(ctx context.Context, at, group string, topics ...string) *backgroundClient {
	cl := s.client(at, kgo.ClientID("reader"), kgo.ConsumerGroup(group),
		kgo.ConsumeTopics(topics...), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(kgo.NoResetOffset().AtStart()),
		kgo.DisableAutoCommit(), kgo.BlockRebalanceOnPoll(),
		kgo.Balancers(kgo.RoundRobinBalancer()), kgo.HeartbeatInterval(200*time.Millisecond), kgo.FetchMaxWait(200*time.Millisecond))
	return s.startClient(ctx, cl, 20*time.Millisecond, func(turn context.Context) []*kgo.Record {
		defer cl.AllowRebalance()
		fetches := cl.PollFetches(turn)
		if turn.Err() == nil {
			assert.NoError(s, fetches.Err(), group)
		}
		for fetches.NumRecords() > 0 && ctx.Err() == nil && cl.CommitRecords(ctx, fetches.Records()...) != nil {
			backoff.Sleep(ctx, 100*time.Millisecond)
		}
		return fetches.Records()
	})
}

func valuesOf(recs []oracle.Rec) (values []string) {
	for _, r := range recs {
		values = append(values, string(r.Value))
	}
	return values
}

// handledValues returns the values that the clients have written to or read from partition 0 of a topic.
func handledValues(topic string, clients ...*backgroundClient) (values []string) {
	for _, c := range clients {
		for _, r := range c.records() {
			if r.Topic == topic && r.Partition == 0 {
				values = append(values, string(r.Value))
			}
		}
	}
	return values
}

// requireReadOnce waits until the readers have reached the end of a topic, and checks that together they got each committed record exactly
// once. The topic's producers must have stopped.
func (s *migration) requireReadOnce(ctx context.Context, topic string, readers ...*backgroundClient) {
	s.Helper()
	require.NoError(s, content.WaitDecided(ctx, s.broker, topic, 0))
	want := valuesOf(s.dump(ctx, s.broker, topic))
	s.until(ctx, "the readers have reached the end of "+topic, func() bool {
		return slices.Contains(handledValues(topic, readers...), want[len(want)-1])
	})
	require.ElementsMatch(s, want, handledValues(topic, readers...), topic)
}

// requireAckedOffsets checks a producer that wrote through Lockstep. Each record must have been acknowledged with the offset at which
// consumers read it through Lockstep.
func (s *migration) requireAckedOffsets(ctx context.Context, topic string, writer *backgroundClient) {
	s.Helper()
	shown := map[string]int64{}
	for _, r := range s.dump(ctx, s.proxy, topic) {
		shown[string(r.Value)] = r.Offset
	}
	for _, r := range writer.records() {
		require.Equal(s, shown[string(r.Value)], r.Offset, "%s: record %s", topic, r.Value)
	}
}

func (s *migration) status(ctx context.Context) *verdict.Result {
	s.Helper()
	code, body, err := s.l.Get(ctx, "/v1/verdict")
	require.NoError(s, err)
	require.Equal(s, 200, code)
	var v verdict.Result
	require.NoError(s, json.Unmarshal([]byte(body), &v))
	return &v
}

// awaitTrouble waits until the verdict lists a problem of the given kind whose cause matches the regular expression cause.
func (s *migration) awaitTrouble(ctx context.Context, kind, cause string) {
	s.Helper()
	s.until(ctx, "status says "+cause, func() bool {
		return slices.ContainsFunc(s.status(ctx).Troubles, func(t problem.Problem) bool {
			return t.Kind == kind && regexp.MustCompile(cause).MatchString(t.Cause)
		})
	})
}
