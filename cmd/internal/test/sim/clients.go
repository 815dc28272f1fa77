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

// The clients use these topics, each of which has two partitions.
const (
	eventsTopic = "events" // written by an idempotent producer
	ordersTopic = "orders" // written by two transactional producers
	outputTopic = "output" // written by the application, with one record for each event
	partitions  = 2
)

func topics() []string { return []string{eventsTopic, ordersTopic, outputTopic} }

// transactionTimeout is longer than most faults last, so that a timeout seldom explains why a producer was fenced.
const transactionTimeout = time.Minute

const (
	// keptOpen is the cause of a disturbance in which a producer keeps a transaction open on purpose.
	keptOpen = "an open transaction"
	// maxClientTxnTime is an upper bound on the time that a client itself spends on one transaction.
	maxClientTxnTime = 15 * time.Second
)

// workload is the set of simulated Kafka producers and consumers. They run from before a history's first step until after its last step,
// and all connect to the single address of the fronts.
type workload struct {
	*run
	producers, consumers sync.WaitGroup
	lifetime             context.Context // all clients end when it is cancelled
	producing            context.Context // when it is cancelled, the producers finish their current writes and end

	zombies   []*zombie // fenced producers; used only by the goroutine that runs the steps
	pace      atomic.Pointer[pace]
	idleUntil atomic.Int64 // producers begin no write before this time, in Unix nanoseconds
}

// pace is the current speed setting of the simulated producers. They write fast around faults and switches, and slowly in between to save
// CPU time.
type pace struct {
	fastUntil time.Time
	replaced  chan struct{}
}

// speedUp makes the producers write fast for the duration d.
func (c *workload) speedUp(d time.Duration) {
	if old := c.pace.Swap(&pace{time.Now().Add(d), make(chan struct{})}); old != nil {
		close(old.replaced)
	}
}

// awaitNextWrite waits until a producer may begin its next write or transaction. It returns false if the producers must end.
func (c *workload) awaitNextWrite(rnd *rand.Rand) bool {
	return c.randomDelay(rnd) && backoff.Sleep(c.producing, time.Until(time.Unix(0, c.idleUntil.Load())))
}

// randomDelay waits for a random time between two requests. It returns false if the producers must end.
func (c *workload) randomDelay(rnd *rand.Rand) bool {
	t, most := c.pace.Load(), 2*time.Second
	if time.Now().Before(t.fastUntil) {
		most = 20 * time.Millisecond
	}
	select {
	case <-time.After(time.Duration(rnd.Int64N(int64(most)))):
	case <-t.replaced:
	case <-c.producing.Done():
	}
	return c.producing.Err() == nil
}

func (c *workload) start(ctx context.Context) {
	c.speedUp(0)
	rnd := func(n uint64) *rand.Rand { return rand.New(rand.NewPCG(c.seed, n)) }
	c.startProducers(ctx, rnd)
	for _, name := range []string{"reader-1", "reader-2"} {
		c.consumers.Go(func() { c.read(ctx, name) })
	}
	c.consumers.Go(func() { c.runShareMember(ctx, "sharer-1", rnd(4)) })
	c.consumers.Go(func() { c.runShareMember(ctx, "sharer-2", rnd(5)) })
	c.consumers.Go(func() { c.transform(ctx) })
	if c.Has("pipes") {
		c.consumers.Go(func() { c.runPipeline(ctx, classicPipeline, rnd(7)) })
		c.consumers.Go(func() { c.runPipeline(ctx, consumerPipeline, rnd(8)) })
	}
	c.consumers.Go(func() { c.monitorOffsets(ctx, "reader-1", rnd(101), highWatermark, stableOffset) })
	c.consumers.Go(func() { c.monitorOffsets(ctx, applicationGroup, rnd(102), appOffset) })
}

func (c *workload) options(name string, more ...kgo.Opt) []kgo.Opt {
	opts := []kgo.Opt{
		kgo.SeedBrokers(c.new.address + ":" + frontPort), kgo.Dialer(c.w.Net.Host(outside, name).DialContext), kgo.ClientID(name),
		kgo.DisableClientMetrics(), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerLinger(0), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.MetadataMinAge(time.Second), kgo.UnknownTopicRetries(-1), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
	}
	return slices.Concat(opts, c.producerOptions(name), c.clientLog(name), more)
}

func (c *workload) client(name string, more ...kgo.Opt) *kgo.Client {
	cl, err := kgo.NewClient(c.options(name, more...)...)
	if err != nil {
		panic(err) // the options are constants
	}
	return cl
}

// errorName returns the name of a Kafka error. For any other error, it returns the error's text without digits.
func errorName(err error) string {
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

// clusterWasEmptied reports whether the clients are on a cluster that has come back empty, or have only just left that cluster.
func (c *workload) clusterWasEmptied() bool {
	return c.emptied.Load() && c.disturbances.anySince(time.Now().Add(-transactionTimeout), causedBy("empty"))
}

// reportFatal fails the history because of an error from which a client can't recover. The error is excused if the cluster has come back
// empty.
func (c *workload) reportFatal(who string, err error) {
	c.Logf("%s gets the fatal error %v", who, err)
	if c.clusterWasEmptied() {
		c.Count(plot.Excuses, "a client fails on a cluster that has come back empty", 1)
		return
	}
	c.observed.fail(plot.Faultf("a client gets a fatal error: "+errorName(err), "%s: %v", who, err))
}

// transact runs a transactional producer that writes to both partitions. It aborts some transactions, and keeps some open for a while. It
// starts with the client cl, and replaces the client after an excusable error.
func (c *workload) transact(ctx context.Context, name, protocol string, cl *kgo.Client, rnd *rand.Rand) {
	defer func() { cl.Close() }()
	began := time.Now() // when the last transaction began
	for n := 0; c.awaitNextWrite(rnd); n++ {
		var records []*kgo.Record
		err := cl.BeginTransaction()
		if err == nil {
			began = time.Now()
			for i := range 1 + rnd.IntN(3) {
				records = append(records, c.observed.newRecord(ordersTopic, rnd.Int32N(partitions), fmt.Sprintf("%s-%d.%d", name, n, i)))
			}
			keep := context.AfterFunc(ctx, cl.Close) // only closing the client ends a write that is in flight
			failed := cl.ProduceSync(ctx, records...).FirstErr()
			keep()
			c.randomDelay(rnd)
			if rnd.IntN(60) == 0 {
				c.Count(plot.Events, "a transaction stays open", 1)
				open := time.Duration(3+rnd.IntN(10)) * time.Second
				c.disturbances.add(&disturbance{cause: keptOpen, from: time.Now(), to: time.Now().Add(open)})
				backoff.Sleep(c.producing, open)
			}
			err = c.endTransaction(ctx, name, cl, records, failed, rnd.IntN(4) > 0)
		}
		if err != nil && c.mayRecreate(ctx, name, began, err) {
			cl.Close()
			cl = c.transactional(name, protocol)
		} else if err != nil {
			return
		}
	}
}

// endTransaction commits or aborts a transaction in the way that franz-go's manual prescribes. It returns an error only if the abort fails.
func (c *workload) endTransaction(
	ctx context.Context,
	name string,
	cl *kgo.Client,
	records []*kgo.Record,
	failed error,
	commit bool,
) error {
	commit = commit && failed == nil
	if !commit {
		c.observed.setOutcome(aborted, records...)
	} else {
		failed = cl.EndTransaction(ctx, kgo.TryCommit)
		if failed == nil {
			c.observed.setOutcome(acknowledged, records...)
			return nil
		}
		if errors.Is(failed, kerr.UnknownProducerID) {
			c.observed.setOutcome(denied, records...)
		}
	}
	if failed != nil && ctx.Err() == nil {
		c.Logf("%s aborts after %s", name, errorName(failed))
		c.Count(plot.Events, "a producer aborts after an error", 1)
	}
	return plot.Poll(ctx, time.Second, func() error {
		err := cl.EndTransaction(ctx, kgo.TryAbort)
		if isFinalRefusal(err) {
			return plot.Final(err)
		}
		return err
	})
}

// isFinalRefusal reports whether err is a Kafka error that a retry can't fix.
func isFinalRefusal(err error) bool {
	e, ok := errors.AsType[*kerr.Error](err)
	return ok && !e.Retriable && !errors.Is(e, kerr.ConcurrentTransactions)
}

// isTxnTimeout reports whether err is one of the errors that a broker returns after it has aborted a transaction because of its timeout.
func isTxnTimeout(err error) bool {
	return errors.Is(err, kerr.InvalidProducerEpoch) || errors.Is(err, kerr.ProducerFenced) || errors.Is(err, kerr.InvalidTxnState)
}

// mayRecreate handles an error that has made a transactional client unusable. It reports whether the error is excusable, so that the caller
// may continue with a new client. Any other error fails the history.
func (c *workload) mayRecreate(ctx context.Context, name string, began time.Time, err error) bool {
	switch {
	case ctx.Err() != nil:
		return false
	case !isFinalRefusal(err) && c.disturbances.anySince(began.Add(-recoveryTime), anyFault):
		c.Count(plot.Excuses, "a transactional client gives up after its retries in a fault, as it would on any cluster", 1)
	case isTxnTimeout(err) && time.Since(began) > transactionTimeout && c.disturbances.undisturbedSince(began) < maxClientTxnTime:
		c.Count(plot.Excuses, "a transaction has timed out in a fault", 1)
	case errors.Is(err, kerr.InvalidProducerIDMapping) && c.lostSince(began):
		c.Count(plot.Excuses, "nobody can tell the outcome of a commit at a lost source", 1)
	default:
		c.reportFatal(name, err)
		if !c.clusterWasEmptied() {
			return false
		}
	}
	c.Logf("%s is made anew after %v", name, err)
	return true
}

func (c *workload) memberOptions(group string, topics ...string) []kgo.Opt {
	opts := []kgo.Opt{
		kgo.ConsumerGroup(group), kgo.ConsumeTopics(topics...),
		kgo.SessionTimeout(20 * time.Second), kgo.RebalanceTimeout(20 * time.Second),
		// so that an offset reset is detected as skipped records
		kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()),
	}
	if c.Has("kip848") {
		opts = append(opts, kgo.ServerSideBalancer())
	}
	return opts
}

// checkPollErrors reports the fatal errors that a poll has returned, and remembers any log truncation that the poll has detected.
func (c *workload) checkPollErrors(name string, fetches kgo.Fetches) {
	for _, e := range fetches.Errors() {
		_, rejoins := errors.AsType[*kgo.ErrGroupSession](e.Err)
		if !c.trackTruncation(name, e.Err) && isFinalRefusal(e.Err) && !rejoins {
			c.reportFatal(name, e.Err)
		}
	}
}

const readerGroup, applicationGroup = "readers", "application"

// read runs one member of the consumer group readers, which must receive every record.
func (c *workload) read(ctx context.Context, name string) {
	// By default, franz-go would leave its last poll uncommitted, and every rebalance would then repeat records.
	handOver := kgo.OnPartitionsRevoked(func(ctx context.Context, cl *kgo.Client, _ map[string][]int32) {
		_ = cl.CommitUncommittedOffsets(ctx) // a failed commit is detected as records that are read twice
	})
	cl := c.client(name, append(c.memberOptions(readerGroup, topics()...), kgo.AutoCommitInterval(2*time.Second), handOver)...)
	defer cl.Close()
	for ctx.Err() == nil {
		fetches := cl.PollFetches(ctx)
		c.checkPollErrors(name, fetches)
		fetches.EachRecord(c.observed.addDelivery)
		backoff.Sleep(ctx, 50*time.Millisecond)
	}
}

// transform runs an exactly-once application. The value of each output record begins with the value of its input record.
func (c *workload) transform(ctx context.Context) {
	const name = applicationGroup
	for n := 0; ; {
		s, err := kgo.NewGroupTransactSession(c.options(name,
			append(c.memberOptions(name, eventsTopic), kgo.TransactionalID(name), kgo.TransactionTimeout(transactionTimeout))...)...)
		if err != nil {
			panic(err) // the options are constants
		}
		keep := context.AfterFunc(ctx, s.Client().Close) // only closing the client ends a write that a front keeps waiting
		began := time.Now()                              // when the last transaction began
		if n > 0 {
			// Like Java's initTransactions, this ends the previous client's transaction, whose pending offsets would block the group.
			_, _, _ = s.Client().ProducerID(ctx) // after an error, the first transaction requests the id again
		}
		for err == nil && backoff.Sleep(ctx, 100*time.Millisecond) {
			fetches := s.PollFetches(ctx)
			c.checkPollErrors(name, fetches)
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
				records = append(records, c.observed.newRecord(outputTopic, in.Partition, fmt.Sprintf("%s/%d", in.Value, n)))
			}
			failed := s.ProduceSync(ctx, records...).FirstErr()
			// If End fails, it has aborted the transaction. The next Begin shows whether the producer is still usable.
			switch committed, problem := s.End(ctx, kgo.TransactionEndTry(failed == nil)); {
			case committed:
				c.observed.setOutcome(acknowledged, records...)
			case failed != nil:
				c.observed.setOutcome(aborted, records...)
			case problem != nil && ctx.Err() == nil:
				c.Logf("%s aborts after %s", name, errorName(problem))
				c.Count(plot.Events, "a producer aborts after an error", 1)
			}
		}
		again := err != nil && c.mayRecreate(ctx, name, began, err)
		if keep() {
			s.Close()
		}
		if !again {
			return
		}
	}
}

// writeProbe writes one record through Lockstep to the cluster that the clients don't use, and reports whether the write was accepted. An
// accepted record is audited like any other record.
func (c *workload) writeProbe(ctx context.Context, at *site, value string) (accepted bool) {
	route := kgo.SeedBrokers(at.address + ":" + proxyPort)
	if c.Has("sites") {
		route = kgo.Dialer(c.directDialer(at.activeInstance()))
	}
	cl := c.client("probe", route, kgo.DisableIdempotentWrite(), kgo.RecordRetries(0))
	defer cl.Close()
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	defer context.AfterFunc(ctx, cl.Close)()
	r, err := cl.ProduceSync(ctx, c.observed.newRecord(ordersTopic, 0, value)).First()
	if err != nil {
		return false
	}
	c.observed.setOutcome(acknowledged, r)
	c.Logf("the %s site takes %s", at.name, value)
	if !c.Has("sites") || at.lost {
		c.Count(plot.Events, "the cluster that the clients have left takes a write", 1)
	}
	return true
}
