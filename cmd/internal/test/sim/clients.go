package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// The topics, each with two partitions.
const (
	eventsTopic = "events" // an idempotent producer writes it
	ordersTopic = "orders" // two transactional producers write it
	outputTopic = "output" // the application writes it, with one record for each event
	partitions  = 2
)

func topics() []string { return []string{eventsTopic, ordersTopic, outputTopic} }

// transactionTimeout is above the length of most faults, so that a fenced producer seldom has an excuse.
const transactionTimeout = time.Minute

const (
	// keptOpen is the cause of the spell in which a producer keeps a transaction open on purpose.
	keptOpen = "an open transaction"
	// longestOwn bounds the time that a client itself spends on a transaction.
	longestOwn = 15 * time.Second
)

// crowd is the clients. They run from before the first step until after the last, through the one address of the fronts.
type crowd struct {
	*run
	producers, consumers sync.WaitGroup
	life                 context.Context // of all clients
	producing            context.Context // the producers finish what they have begun when it ends

	zombies []*zombie // only the steps use it
	tempo   atomic.Pointer[tempo]
	resting atomic.Int64 // until when no producer begins a write, in Unix nanoseconds
}

// tempo makes the producers fast around the moments that matter, and cheap in between.
type tempo struct {
	fastUntil time.Time
	over      chan struct{}
}

// hurry makes the producers fast for a while.
func (c *crowd) hurry(d time.Duration) {
	if old := c.tempo.Swap(&tempo{time.Now().Add(d), make(chan struct{})}); old != nil {
		close(old.over)
	}
}

// next waits until a producer begins its next write or transaction. It returns false when the producers are to end.
func (c *crowd) next(rnd *rand.Rand) bool {
	return c.pause(rnd) && backoff.Sleep(c.producing, time.Until(time.Unix(0, c.resting.Load())))
}

// pause waits between two requests. It returns false when the producers are to end.
func (c *crowd) pause(rnd *rand.Rand) bool {
	t, most := c.tempo.Load(), 2*time.Second
	if time.Now().Before(t.fastUntil) {
		most = 20 * time.Millisecond
	}
	select {
	case <-time.After(time.Duration(rnd.Int64N(int64(most)))):
	case <-t.over:
	case <-c.producing.Done():
	}
	return c.producing.Err() == nil
}

func (c *crowd) start(ctx context.Context) {
	c.hurry(0)
	rnd := func(n uint64) *rand.Rand { return rand.New(rand.NewPCG(c.seed, n)) }
	c.startProducers(ctx, rnd)
	for _, name := range []string{"reader-1", "reader-2"} {
		c.consumers.Go(func() { c.read(ctx, name) })
	}
	c.consumers.Go(func() { c.share(ctx, "sharer-1", rnd(4)) })
	c.consumers.Go(func() { c.share(ctx, "sharer-2", rnd(5)) })
	c.consumers.Go(func() { c.transform(ctx) })
	if c.Has("pipes") {
		c.consumers.Go(func() { c.pipe(ctx, classicPipeline, rnd(7)) })
		c.consumers.Go(func() { c.pipe(ctx, consumerPipeline, rnd(8)) })
	}
	c.consumers.Go(func() { c.watch(ctx, "reader-1", rnd(101), highWatermark, stableOffset) })
	c.consumers.Go(func() { c.watch(ctx, applicationGroup, rnd(102), ownOffset) })
}

func (c *crowd) options(name string, more ...kgo.Opt) []kgo.Opt {
	opts := []kgo.Opt{
		kgo.SeedBrokers(c.new.address + ":" + frontPort), kgo.Dialer(c.w.Net.Host(outside, name).DialContext), kgo.ClientID(name),
		kgo.DisableClientMetrics(), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerLinger(0), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.MetadataMinAge(time.Second), kgo.UnknownTopicRetries(-1), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
	}
	return slices.Concat(opts, c.habits(name), c.clientLog(name), more)
}

func (c *crowd) client(name string, more ...kgo.Opt) *kgo.Client {
	cl, err := kgo.NewClient(c.options(name, more...)...)
	if err != nil {
		panic(err) // the options are constants
	}
	return cl
}

// nameOf returns the name of a broker's error, or else a text without numbers.
func nameOf(err error) string {
	if e, ok := errors.AsType[*kerr.Error](err); ok {
		return e.Message
	}
	return strings.Map(func(r rune) rune {
		if r >= '0' && r <= '9' {
			return -1
		}
		return r
	}, err.Error())
}

// amnesia reports whether the clients are on a cluster that has come back empty, or have just left it.
func (c *crowd) amnesia() bool {
	return c.emptied.Load() && c.weather.since(time.Now().Add(-transactionTimeout), causedBy("empty"))
}

// fatal reports an error after which a client can't go on.
func (c *crowd) fatal(who string, err error) {
	c.Note("%s gets the fatal error %v", who, err)
	if c.amnesia() {
		c.Count(plot.Excuses, "a client fails on a cluster that has come back empty", 1)
		return
	}
	c.journal.fail(plot.Faultf("a client gets a fatal error: "+nameOf(err), "%s: %v", who, err))
}

// transact writes transactions over both partitions. It aborts some, and leaves some open for a while. cl is its first client.
func (c *crowd) transact(ctx context.Context, name, protocol string, cl *kgo.Client, rnd *rand.Rand) {
	defer func() { cl.Close() }()
	began := time.Now() // the last transaction
	for n := 0; c.next(rnd); n++ {
		var records []*kgo.Record
		err := cl.BeginTransaction()
		if err == nil {
			began = time.Now()
			for i := range 1 + rnd.IntN(3) {
				records = append(records, c.journal.send(ordersTopic, rnd.Int32N(partitions), fmt.Sprintf("%s-%d.%d", name, n, i)))
			}
			keep := context.AfterFunc(ctx, cl.Close) // nothing else ends a write that is in flight
			failed := cl.ProduceSync(ctx, records...).FirstErr()
			keep()
			c.pause(rnd)
			if rnd.IntN(60) == 0 {
				c.Count(plot.Events, "a transaction stays open", 1)
				open := time.Duration(3+rnd.IntN(10)) * time.Second
				c.weather.add(&spell{cause: keptOpen, from: time.Now(), to: time.Now().Add(open)})
				backoff.Sleep(c.producing, open)
			}
			err = c.end(ctx, name, cl, records, failed, rnd.IntN(4) > 0)
		}
		if err != nil && c.survives(ctx, name, began, err) {
			cl.Close()
			cl = c.transactional(name, protocol)
		} else if err != nil {
			return
		}
	}
}

// end commits or aborts a transaction, as franz-go's manual says. It returns an error only if the abort fails.
func (c *crowd) end(ctx context.Context, name string, cl *kgo.Client, records []*kgo.Record, failed error, commit bool) error {
	commit = commit && failed == nil
	if !commit {
		c.journal.tell(aborted, records...)
	} else {
		failed = cl.EndTransaction(ctx, kgo.TryCommit)
		if failed == nil {
			c.journal.tell(acknowledged, records...)
			return nil
		}
		if errors.Is(failed, kerr.UnknownProducerID) {
			c.journal.tell(denied, records...)
		}
	}
	if failed != nil && ctx.Err() == nil {
		c.Note("%s aborts after %s", name, nameOf(failed))
		c.Count(plot.Events, "a producer aborts after an error", 1)
	}
	return plot.Poll(ctx, time.Second, func() error {
		err := cl.EndTransaction(ctx, kgo.TryAbort)
		if refused(err) {
			return plot.Final(err)
		}
		return err
	})
}

// refused reports whether an error is a broker's last word.
func refused(err error) bool {
	e, ok := errors.AsType[*kerr.Error](err)
	return ok && !e.Retriable && !errors.Is(e, kerr.ConcurrentTransactions)
}

// timedOut reports whether a broker gives an error after it has aborted a transaction for its age.
func timedOut(err error) bool {
	return errors.Is(err, kerr.InvalidProducerEpoch) || errors.Is(err, kerr.ProducerFenced) || errors.Is(err, kerr.InvalidTxnState)
}

// survives judges an error after which a transactional client must be made anew.
func (c *crowd) survives(ctx context.Context, name string, began time.Time, err error) bool {
	switch {
	case ctx.Err() != nil:
		return false
	case !refused(err) && c.weather.since(began.Add(-recovery), anyFault):
		c.Count(plot.Excuses, "a transactional client gives up after its retries in a fault, as it would on any cluster", 1)
	case timedOut(err) && time.Since(began) > transactionTimeout && c.weather.calmSince(began) < longestOwn:
		c.Count(plot.Excuses, "a transaction has timed out in a fault", 1)
	case errors.Is(err, kerr.InvalidProducerIDMapping) && c.lostSince(began):
		c.Count(plot.Excuses, "nobody can tell the outcome of a commit at a lost source", 1)
	default:
		c.fatal(name, err)
		if !c.amnesia() {
			return false
		}
	}
	c.Note("%s is made anew after %v", name, err)
	return true
}

func (c *crowd) member(group string, topics ...string) []kgo.Opt {
	opts := []kgo.Opt{
		kgo.ConsumerGroup(group), kgo.ConsumeTopics(topics...),
		kgo.SessionTimeout(20 * time.Second), kgo.RebalanceTimeout(20 * time.Second),
		kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()), // so a reset shows as a skip
	}
	if c.Has("kip848") {
		opts = append(opts, kgo.ServerSideBalancer())
	}
	return opts
}

// judge looks at the errors that a poll has returned.
func (c *crowd) judge(name string, fetches kgo.Fetches) {
	for _, e := range fetches.Errors() {
		_, rejoins := errors.AsType[*kgo.ErrGroupSession](e.Err)
		if !c.noteCut(name, e.Err) && refused(e.Err) && !rejoins {
			c.fatal(name, e.Err)
		}
	}
}

const readerGroup, applicationGroup = "readers", "application"

// read is a member of the group that must get every record.
func (c *crowd) read(ctx context.Context, name string) {
	// By default franz-go would leave its last poll uncommitted, so that any rebalance repeated records.
	handOver := kgo.OnPartitionsRevoked(func(ctx context.Context, cl *kgo.Client, _ map[string][]int32) {
		_ = cl.CommitUncommittedOffsets(ctx) // a failure shows as records that are read twice
	})
	cl := c.client(name, append(c.member(readerGroup, topics()...), kgo.AutoCommitInterval(2*time.Second), handOver)...)
	defer cl.Close()
	for ctx.Err() == nil {
		fetches := cl.PollFetches(ctx)
		c.judge(name, fetches)
		fetches.EachRecord(c.journal.deliver)
		backoff.Sleep(ctx, 50*time.Millisecond)
	}
}

// transform is an exactly-once application. The value of its output begins with that of the input.
func (c *crowd) transform(ctx context.Context) {
	const name = applicationGroup
	for n := 0; ; {
		s, err := kgo.NewGroupTransactSession(c.options(name,
			append(c.member(name, eventsTopic), kgo.TransactionalID(name), kgo.TransactionTimeout(transactionTimeout))...)...)
		if err != nil {
			panic(err) // the options are constants
		}
		keep := context.AfterFunc(ctx, s.Client().Close) // nothing else ends a write to a front that stays shut
		began := time.Now()                              // the last transaction
		if n > 0 {                                       // as with Java's initTransactions, this ends the predecessor's transaction, whose offsets keep the group waiting
			_, _, _ = s.Client().ProducerID(ctx) // the first transaction asks again
		}
		for err == nil && backoff.Sleep(ctx, 100*time.Millisecond) {
			fetches := s.PollFetches(ctx)
			c.judge(name, fetches)
			if fetches.NumRecords() == 0 {
				continue
			}
			err = s.Begin()
			if err != nil {
				break
			}
			began = time.Now()
			var records []*kgo.Record
			for in := range fetches.RecordsAll() {
				n++
				records = append(records, c.journal.send(outputTopic, in.Partition, fmt.Sprintf("%s/%d", in.Value, n)))
			}
			failed := s.ProduceSync(ctx, records...).FirstErr()
			// End has aborted if it fails. The next Begin tells whether the producer can go on.
			switch committed, problem := s.End(ctx, kgo.TransactionEndTry(failed == nil)); {
			case committed:
				c.journal.tell(acknowledged, records...)
			case failed != nil:
				c.journal.tell(aborted, records...)
			case problem != nil && ctx.Err() == nil:
				c.Note("%s aborts after %s", name, nameOf(problem))
				c.Count(plot.Events, "a producer aborts after an error", 1)
			}
		}
		again := err != nil && c.survives(ctx, name, began, err)
		if keep() {
			s.Close()
		}
		if !again {
			return
		}
	}
}

// probe writes one record through the Lockstep of the cluster that the clients don't use. If that takes it, the record
// must be accounted for like any other.
func (c *crowd) probe(ctx context.Context, at *site, value string) (taken bool) {
	way := kgo.SeedBrokers(at.address + ":" + proxyPort)
	if c.Has("sites") {
		way = kgo.Dialer(c.past(at.awake()))
	}
	cl := c.client("probe", way, kgo.DisableIdempotentWrite(), kgo.RecordRetries(0))
	defer cl.Close()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	defer context.AfterFunc(ctx, cl.Close)()
	r, err := cl.ProduceSync(ctx, c.journal.send(ordersTopic, 0, value)).First()
	if err != nil {
		return false
	}
	c.journal.tell(acknowledged, r)
	c.Note("the %s site takes %s", at.name, value)
	if !c.Has("sites") || at.lost {
		c.Count(plot.Events, "the cluster that the clients have left takes a write", 1)
	}
	return true
}
