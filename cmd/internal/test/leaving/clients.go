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
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/content"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// createAt makes a source topic whose empty logs begin at an offset.
func (s *site) createAt(ctx context.Context, topic string, partitions int32, start int64) {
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

// openTransaction writes the numbers from first up to end in one transaction, which the result ends.
func (s *site) openTransaction(ctx context.Context, at, topic string, first, end int) func(kgo.TransactionEndTry) {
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

// running is a client at work on a goroutine, and what it has written or read.
type running struct {
	stop func()
	mu   sync.Mutex
	recs []*kgo.Record
}

func (s *site) background(
	ctx context.Context,
	cl *kgo.Client,
	pause time.Duration,
	round func(turn context.Context) []*kgo.Record,
) *running {
	r, done := &running{}, make(chan struct{})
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

func (r *running) records() []*kgo.Record {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.recs)
}

// goesOn waits until each client has handled further records.
func (s *site) goesOn(ctx context.Context, clients ...*running) {
	s.Helper()
	for _, r := range clients {
		had := len(r.records())
		s.until(ctx, "a client goes on", func() bool { return len(r.records()) > had+2 })
	}
}

// producing writes numbers from first on to partition 0. With transactions, it aborts every fourth.
func (s *site) producing(ctx context.Context, at, topic string, first int, pause time.Duration, transactions bool) *running {
	opts := []kgo.Opt{kgo.ClientID("writer")}
	if transactions {
		opts = append(opts, kgo.TransactionalID("writer-"+topic), kgo.TransactionTimeout(5*time.Minute))
	}
	cl, n := s.client(at, opts...), first-1
	return s.background(ctx, cl, pause, func(context.Context) []*kgo.Record {
		n++
		r, commit := numbered(topic, n), !transactions || n%4 > 0
		if transactions {
			_ = cl.BeginTransaction() // the write fails if this has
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

// consuming is a group's member that commits after each poll, and fails the test if its offset is ever out of range.
func (s *site) consuming(ctx context.Context, at, group string, topics ...string) *running {
	cl := s.client(at, kgo.ClientID("reader"), kgo.ConsumerGroup(group),
		kgo.ConsumeTopics(topics...), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(kgo.NoResetOffset().AtStart()),
		kgo.DisableAutoCommit(), kgo.BlockRebalanceOnPoll(),
		kgo.Balancers(kgo.RoundRobinBalancer()), kgo.HeartbeatInterval(200*time.Millisecond), kgo.FetchMaxWait(200*time.Millisecond))
	return s.background(ctx, cl, 20*time.Millisecond, func(turn context.Context) []*kgo.Record {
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

// got returns the values that some clients have handled in partition 0 of a topic.
func got(topic string, clients ...*running) (values []string) {
	for _, c := range clients {
		for _, r := range c.records() {
			if r.Topic == topic && r.Partition == 0 {
				values = append(values, string(r.Value))
			}
		}
	}
	return values
}

// readOnce waits until the readers together have each committed record of a topic whose writers have ended.
func (s *site) readOnce(ctx context.Context, topic string, readers ...*running) {
	s.Helper()
	require.NoError(s, content.WaitDecided(ctx, s.broker, topic, 0))
	want := valuesOf(s.dump(ctx, s.broker, topic))
	s.until(ctx, "the readers have reached the end of "+topic, func() bool {
		return slices.Contains(got(topic, readers...), want[len(want)-1])
	})
	require.ElementsMatch(s, want, got(topic, readers...), topic)
}

// acknowledged checks that a writer through Lockstep was told the offsets at which Lockstep shows its records.
func (s *site) acknowledged(ctx context.Context, topic string, writer *running) {
	s.Helper()
	shown := map[string]int64{}
	for _, r := range s.dump(ctx, s.proxy, topic) {
		shown[string(r.Value)] = r.Offset
	}
	for _, r := range writer.records() {
		require.Equal(s, shown[string(r.Value)], r.Offset, "%s: record %s", topic, r.Value)
	}
}

func (s *site) status(ctx context.Context) *verdict.Result {
	s.Helper()
	code, body, err := s.l.Get(ctx, "/v1/verdict")
	require.NoError(s, err)
	require.Equal(s, 200, code)
	var v verdict.Result
	require.NoError(s, json.Unmarshal([]byte(body), &v))
	return &v
}

// trouble waits for a trouble of some kind whose cause matches.
func (s *site) trouble(ctx context.Context, kind, cause string) {
	s.Helper()
	s.until(ctx, "status says "+cause, func() bool {
		return slices.ContainsFunc(s.status(ctx).Troubles, func(t verdict.Trouble) bool {
			return t.Kind == kind && regexp.MustCompile(cause).MatchString(t.Cause)
		})
	})
}
