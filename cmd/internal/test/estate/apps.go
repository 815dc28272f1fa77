// Package estate runs applications that read and write each other's topics, while Lockstep moves them to another cluster in waves. It then
// compares the records that were acknowledged and consumed with the records in the topics.
//
// apps.go has the applications, which work on any cluster. deployment.go sets up Lockstep and two clusters on a simulated network (package
// world).
package estate

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
)

// App describes one test application by its id and the topics that it reads and writes. The id is also its group id and its transactional
// id.
//
// An App that reads no topics is an idempotent producer, and an App that writes no topics is a consumer. Any other App copies each record
// that it reads to all its output topics, exactly once, unless the record has passed through this App before.
type App struct {
	ID            string
	Reads, Writes []string
	// WrongCluster is true if the application is not on the cluster that accepts writes to its topics, so its writes may be refused.
	WrongCluster bool
	// Shares is true if the consumer's group is a share group.
	Shares bool
}

// Workload is a set of running test applications: producers, consumers and transactional processors. It remembers which records were
// acknowledged and consumed, so that a test can check afterwards that no record was lost or duplicated.
type Workload struct {
	// Options returns the client options with which an application connects to the cluster.
	Options func(id string) []kgo.Opt
	Pace    time.Duration // the pause between two records of a producer
	Paused  atomic.Bool   // while it is set, the producers write nothing

	apps                 []App
	producers, consumers sync.WaitGroup
	stopProducers, end   context.CancelFunc
	stops                map[string]func() (start func()) // by id, a function that stops a transactional application

	mu               sync.Mutex
	acked            map[string][]string        // the values of the acknowledged records, by topic
	refused, repeats map[string]int             // numbers of records, by application id
	got              map[string]map[string]bool // the record values that each consumer has received, by application id
	waited           map[string]time.Duration
	faults           []error
}

// Start runs applications until [Workload.End] is called. Start must be called exactly once.
func (c *Workload) Start(ctx context.Context, apps ...App) {
	c.apps = apps
	c.acked = map[string][]string{}
	c.refused = map[string]int{}
	c.got = map[string]map[string]bool{}
	c.waited = map[string]time.Duration{}
	c.repeats, c.stops = map[string]int{}, map[string]func() func(){}
	ctx, c.end = context.WithCancel(ctx)
	var producing context.Context
	producing, c.stopProducers = context.WithCancel(ctx)
	for _, a := range apps {
		switch {
		case len(a.Reads) == 0:
			c.producers.Go(func() { c.produce(ctx, producing, a) })
		case len(a.Writes) == 0:
			c.consumers.Go(func() { c.consume(ctx, a) })
		default:
			c.startTransformer(ctx, a)
		}
	}
}

func (c *Workload) startTransformer(ctx context.Context, a App) {
	running, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	c.consumers.Go(func() { defer close(done); c.transform(running, a) })
	c.stops[a.ID] = func() (start func()) {
		stop()
		<-done
		return func() { c.startTransformer(ctx, a) }
	}
}

// Restart stops the transactional applications among ids, calls between, and then starts those applications again.
func (c *Workload) Restart(ids []string, between func()) {
	for _, id := range ids {
		if stop := c.stops[id]; stop != nil {
			defer stop()()
		}
	}
	between()
}

// End ends all applications.
func (c *Workload) End() {
	c.end()
	c.producers.Wait()
	c.consumers.Wait()
}

func (c *Workload) locked(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *Workload) fail(ctx context.Context, a App, err error) {
	if ctx.Err() == nil {
		c.locked(func() { c.faults = append(c.faults, fmt.Errorf("%s: %w", a.ID, err)) })
	}
}

// Refused returns how many records were refused for a producer that has WrongCluster set.
func (c *Workload) Refused(id string) (n int) {
	c.locked(func() { n = c.refused[id] })
	return n
}

// Repeats returns how many times a consumer has received a record that it already had.
func (c *Workload) Repeats(id string) (n int) {
	c.locked(func() { n = c.repeats[id] })
	return n
}

// Acknowledged returns how many records the producers have written to a topic.
func (c *Workload) Acknowledged(topic string) (n int) {
	c.locked(func() { n = len(c.acked[topic]) })
	return n
}

// Waited returns a producer's longest wait for an acknowledgement since the last call of Waited.
func (c *Workload) Waited(id string) (d time.Duration) {
	c.locked(func() { d, c.waited[id] = c.waited[id], 0 })
	return d
}

func (c *Workload) options(a App) []kgo.Opt {
	opts := append(c.Options(a.ID), kgo.ClientID(a.ID), kgo.DisableClientMetrics(),
		kgo.ProducerLinger(0), kgo.MetadataMinAge(time.Second), kgo.UnknownTopicRetries(-1))
	if len(a.Reads) == 0 {
		return opts
	}
	if a.Shares {
		return append(opts, kgo.ShareGroup(a.ID), kgo.ConsumeTopics(a.Reads...))
	}
	return append(opts, kgo.ConsumerGroup(a.ID), kgo.ConsumeTopics(a.Reads...),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.SessionTimeout(20*time.Second),
		kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(kgo.NoResetOffset()))
}

func (c *Workload) produce(ctx, producing context.Context, a App) {
	cl, err := kgo.NewClient(c.options(a)...)
	if err != nil {
		c.fail(ctx, a, err)
		return
	}
	defer cl.Close()
	for n := 0; backoff.Sleep(producing, c.Pace); n++ {
		if c.Paused.Load() {
			continue
		}
		for _, topic := range a.Writes {
			sent := time.Now()
			cl.Produce(ctx, &kgo.Record{
				Topic: topic,
				Key:   fmt.Append(nil, n),
				Value: fmt.Appendf(nil, "%d/%s>%s", n, a.ID, topic),
			}, func(r *kgo.Record, err error) {
				switch {
				case err == nil:
					c.locked(func() {
						c.acked[topic], c.waited[a.ID] = append(c.acked[topic], string(r.Value)), max(c.waited[a.ID], time.Since(sent))
					})
				case a.WrongCluster && errors.Is(err, kerr.PolicyViolation):
					c.locked(func() { c.refused[a.ID]++ })
				default:
					c.fail(ctx, a, err)
				}
			})
		}
	}
	_ = cl.Flush(ctx) // Flush fails only when ctx ends, which is a fault in itself.
}

// checkFetchErrors stores a fault for each error of a poll that reports a truncation, an offset reset or a refused request.
func (c *Workload) checkFetchErrors(ctx context.Context, a App, fetches kgo.Fetches) {
	for _, e := range fetches.Errors() {
		if isFault(e.Err) {
			c.fail(ctx, a, fmt.Errorf("%s-%d: %w", e.Topic, e.Partition, e.Err))
		}
	}
}

// isFault reports whether a poll's error is an error that no consumer should ever get.
func isFault(err error) bool {
	_, truncated := errors.AsType[*kgo.ErrDataLoss](err)
	_, rejoins := errors.AsType[*kgo.ErrGroupSession](err)
	refused, ok := errors.AsType[*kerr.Error](err)
	switch {
	case truncated:
		return true // The log was truncated below the consumer's position.
	case !ok || refused.Retriable:
		return false // No broker has refused the request for good.
	case rejoins:
		return errors.Is(refused, kerr.GroupAuthorizationFailed) // The consumer rejoins its group, which resolves every other error.
	}
	return true
}

// configureShareGroup makes a share group begin at the start of its topics, and read only committed records.
func (c *Workload) configureShareGroup(ctx context.Context, a App) error {
	cl, err := kgo.NewClient(c.options(App{ID: a.ID})...)
	if err != nil {
		return err
	}
	defer cl.Close()
	q := &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: a.ID,
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{
			{Name: "share.auto.offset.reset", Value: new("earliest")}, {Name: "share.isolation.level", Value: new("read_committed")},
		},
	}}}
	r, err := q.RequestWith(ctx, cl)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(r.Resources[0].ErrorCode)
}

func (c *Workload) consume(ctx context.Context, a App) {
	opts := c.options(a)
	if !a.Shares {
		opts = append(opts, kgo.AutoCommitInterval(time.Second))
	} else if err := c.configureShareGroup(ctx, a); err != nil {
		c.fail(ctx, a, err)
	}
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		c.fail(ctx, a, err)
		return
	}
	defer cl.Close()
	got := map[string]bool{}
	c.locked(func() { c.got[a.ID] = got })
	for backoff.Sleep(ctx, c.Pace) {
		fetches := cl.PollFetches(ctx)
		c.checkFetchErrors(ctx, a, fetches)
		c.locked(func() {
			for r := range fetches.RecordsAll() {
				if got[string(r.Value)] {
					c.repeats[a.ID]++
				}
				got[string(r.Value)] = true
			}
		})
	}
}

// outputsFor returns the values that the application writes when it reads value, by output topic.
func (a App) outputsFor(value string) map[string]string {
	out := map[string]string{}
	for _, topic := range a.Writes {
		if !strings.Contains(value, "/"+a.ID+">") {
			out[topic] = value + "/" + a.ID + ">" + topic
		}
	}
	return out
}

func (c *Workload) transform(ctx context.Context, a App) {
	for again := c.runSession(ctx, a, false); again && ctx.Err() == nil; {
		again = c.runSession(ctx, a, true)
	}
}

// runSession runs one client of a transactional application, and reports whether a new client must replace it.
func (c *Workload) runSession(ctx context.Context, a App, isSuccessor bool) (again bool) {
	s, err := kgo.NewGroupTransactSession(append(c.options(a), kgo.TransactionalID(a.ID), kgo.TransactionTimeout(time.Minute))...)
	if err != nil {
		c.fail(ctx, a, err)
		return false
	}
	defer s.Close()
	if isSuccessor { // Getting a producer id ends the previous client's transaction, whose pending offsets would block the group.
		_, _, _ = s.Client().ProducerID(ctx) // If this fails, Begin requests the id again.
	}
	for backoff.Sleep(ctx, 2*c.Pace) {
		fetches := s.PollFetches(ctx)
		c.checkFetchErrors(ctx, a, fetches)
		if fetches.NumRecords() == 0 {
			continue
		}
		if err := s.Begin(); err != nil {
			c.fail(ctx, a, err)
			return false
		}
		var records []*kgo.Record
		for in := range fetches.RecordsAll() {
			for topic, value := range a.outputsFor(string(in.Value)) {
				records = append(records, &kgo.Record{Topic: topic, Key: in.Key, Value: []byte(value)})
			}
		}
		failed := s.ProduceSync(ctx, records...).FirstErr()
		// If EndTxn gets no response, the client still treats the transaction as open. Only the group's committed offsets show the outcome,
		// so a new client must take over.
		if _, err := s.End(ctx, kgo.TransactionEndTry(failed == nil)); err != nil && !isFinalBrokerError(err) {
			return true
		}
	}
	return false
}

// isFinalBrokerError reports whether err is a broker's error that is not retriable. After such an error the client has aborted its
// transaction, and the next Begin fails if the client can't continue.
func isFinalBrokerError(err error) bool {
	e, ok := errors.AsType[*kerr.Error](err)
	return ok && !e.Retriable
}

// expected returns, for each topic, the values that the topic must contain exactly once.
func (c *Workload) expected() map[string][]string {
	all := map[string][]string{}
	var put func(topic, value string)
	put = func(topic, value string) {
		all[topic] = append(all[topic], value)
		for _, a := range c.apps {
			if slices.Contains(a.Reads, topic) {
				for to, next := range a.outputsFor(value) {
					put(to, next)
				}
			}
		}
	}
	for topic, values := range c.acked {
		for _, value := range values {
			put(topic, value)
		}
	}
	return all
}

// Audit stops the producers, and waits until two conditions are met. Each topic must contain exactly the acknowledged records and the
// records that applications derive from them. Each consumer must have received all records of its topics. Audit reads the topics with a
// client that it creates from opts.
func (c *Workload) Audit(ctx context.Context, opts ...kgo.Opt) error {
	defer context.AfterFunc(ctx, c.end)()
	c.stopProducers()
	c.producers.Wait()
	want := c.expected()
	if len(want) == 0 {
		return errors.Join(errors.New("no record was acknowledged"), c.failed())
	}
	cl, err := kgo.NewClient(append(opts, kgo.ClientID("auditor"),
		kgo.ConsumeTopics(slices.Collect(maps.Keys(want))...), kgo.FetchIsolationLevel(kgo.ReadCommitted()))...)
	if err != nil {
		return err
	}
	defer cl.Close()
	// Once all records have been read, one more poll checks for duplicates.
	for have, complete := map[string]int{}, false; ; {
		poll, cancel := context.WithTimeout(ctx, time.Second)
		fetches := cl.PollFetches(poll)
		cancel()
		fetches.EachRecord(func(r *kgo.Record) { have[string(r.Value)]++ })
		missing, wrong := c.compare(want, have)
		switch {
		case wrong != nil || ctx.Err() != nil:
			return errors.Join(wrong, c.failed(), missing)
		case c.failed() != nil && fetches.NumRecords() == 0:
			// An application has failed. The failure is reported only when all records are read, because unread records would be reported
			// as missing.
			return errors.Join(wrong, c.failed(), missing)
		case complete && missing == nil && fetches.NumRecords() == 0:
			return nil
		}
		complete = missing == nil
	}
}

func (c *Workload) failed() (err error) {
	c.locked(func() { err = errors.Join(c.faults[:min(len(c.faults), 5)]...) })
	return err
}

func (c *Workload) compare(want map[string][]string, have map[string]int) (missing, wrong error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	unexpected := maps.Clone(have)
	for topic, values := range want {
		for _, value := range values {
			delete(unexpected, value)
			if have[value] > 1 {
				return nil, fmt.Errorf("topic %s has %s %d times", topic, value, have[value])
			} else if have[value] == 0 {
				missing = fmt.Errorf("topic %s lacks %s", topic, value)
			}
			for _, a := range c.apps {
				if missing == nil && len(a.Writes) == 0 && slices.Contains(a.Reads, topic) && !c.got[a.ID][value] {
					missing = fmt.Errorf("%s has not got %s", a.ID, value)
				}
			}
		}
	}
	for value := range unexpected {
		return missing, fmt.Errorf("%s was never acknowledged", value)
	}
	return missing, nil
}
