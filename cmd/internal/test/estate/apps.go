// Package estate runs applications that read and write each other's topics, while they are moved in waves. It then holds all
// that they were told against what can be read.
//
// apps.go has the applications, which work on any cluster. site.go puts Lockstep and two clusters into a world.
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

// App is one application. Its id also names its group and its transactional id.
//
// One that reads nothing is an idempotent producer, and one that writes nothing is a consumer. Any other writes each record
// that it reads to all its topics, exactly once, unless the record has passed through it before.
type App struct {
	ID            string
	Reads, Writes []string
	// Stray says that it is on the wrong side, so its writes may be refused.
	Stray bool
	// Shares says that a consumer's group is a share group.
	Shares bool
}

// Crowd is the running applications.
type Crowd struct {
	// Options returns the way to the cluster for an application.
	Options func(id string) []kgo.Opt
	Pace    time.Duration // between two records of a producer
	Resting atomic.Bool   // while it is set, the producers write nothing

	apps                 []App
	producers, consumers sync.WaitGroup
	quiet, end           context.CancelFunc
	stops                map[string]func() (start func()) // by transactional application

	mu               sync.Mutex
	acked            map[string][]string        // values, by topic
	refused, repeats map[string]int             // by application
	got              map[string]map[string]bool // by consumer: topic/value
	waited           map[string]time.Duration
	faults           []error
}

// Start runs applications until [Crowd.End]. It must be called once.
func (c *Crowd) Start(ctx context.Context, apps ...App) {
	c.apps = apps
	c.acked = map[string][]string{}
	c.refused = map[string]int{}
	c.got = map[string]map[string]bool{}
	c.waited = map[string]time.Duration{}
	c.repeats, c.stops = map[string]int{}, map[string]func() func(){}
	ctx, c.end = context.WithCancel(ctx)
	var producing context.Context
	producing, c.quiet = context.WithCancel(ctx)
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

func (c *Crowd) startTransformer(ctx context.Context, a App) {
	running, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	c.consumers.Go(func() { defer close(done); c.transform(running, a) })
	c.stops[a.ID] = func() (start func()) {
		stop()
		<-done
		return func() { c.startTransformer(ctx, a) }
	}
}

// Restart ends the transactional applications among ids, and starts them again when between has returned.
func (c *Crowd) Restart(ids []string, between func()) {
	for _, id := range ids {
		if stop := c.stops[id]; stop != nil {
			defer stop()()
		}
	}
	between()
}

// End ends all applications.
func (c *Crowd) End() {
	c.end()
	c.producers.Wait()
	c.consumers.Wait()
}

func (c *Crowd) with(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *Crowd) fail(ctx context.Context, a App, err error) {
	if ctx.Err() == nil {
		c.with(func() { c.faults = append(c.faults, fmt.Errorf("%s: %w", a.ID, err)) })
	}
}

// Refused returns how many records of a stray producer were refused.
func (c *Crowd) Refused(id string) (n int) {
	c.with(func() { n = c.refused[id] })
	return n
}

// Repeats returns how many records a consumer has got again.
func (c *Crowd) Repeats(id string) (n int) {
	c.with(func() { n = c.repeats[id] })
	return n
}

// Acknowledged returns how many records the producers have written to a topic.
func (c *Crowd) Acknowledged(topic string) (n int) {
	c.with(func() { n = len(c.acked[topic]) })
	return n
}

// Waited returns a producer's longest wait for an answer since the last call.
func (c *Crowd) Waited(id string) (d time.Duration) {
	c.with(func() { d, c.waited[id] = c.waited[id], 0 })
	return d
}

func (c *Crowd) options(a App) []kgo.Opt {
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

func (c *Crowd) produce(ctx, producing context.Context, a App) {
	cl, err := kgo.NewClient(c.options(a)...)
	if err != nil {
		c.fail(ctx, a, err)
		return
	}
	defer cl.Close()
	for n := 0; backoff.Sleep(producing, c.Pace); n++ {
		if c.Resting.Load() {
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
					c.with(func() {
						c.acked[topic], c.waited[a.ID] = append(c.acked[topic], string(r.Value)), max(c.waited[a.ID], time.Since(sent))
					})
				case a.Stray && errors.Is(err, kerr.PolicyViolation):
					c.with(func() { c.refused[a.ID]++ })
				default:
					c.fail(ctx, a, err)
				}
			})
		}
	}
	_ = cl.Flush(ctx) // the end of ctx is a fault of its own
}

// judge takes any cut, reset or refusal for a fault.
func (c *Crowd) judge(ctx context.Context, a App, fetches kgo.Fetches) {
	for _, e := range fetches.Errors() {
		if isFault(e.Err) {
			c.fail(ctx, a, fmt.Errorf("%s-%d: %w", e.Topic, e.Partition, e.Err))
		}
	}
}

// isFault reports whether an error of a poll is one that no consumer should ever get.
func isFault(err error) bool {
	_, cut := errors.AsType[*kgo.ErrDataLoss](err)
	_, rejoins := errors.AsType[*kgo.ErrGroupSession](err)
	refused, ok := errors.AsType[*kerr.Error](err)
	switch {
	case cut:
		return true // The log was truncated below the consumer's position.
	case !ok || refused.Retriable:
		return false // No broker has refused the request for good.
	case rejoins:
		return errors.Is(refused, kerr.GroupAuthorizationFailed) // The consumer joins its group again, which mends all else.
	}
	return true
}

// rewind lets a share group begin at the start of its topics, and read only what is committed.
func (c *Crowd) rewind(ctx context.Context, a App) error {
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

func (c *Crowd) consume(ctx context.Context, a App) {
	opts := c.options(a)
	if !a.Shares {
		opts = append(opts, kgo.AutoCommitInterval(time.Second))
	} else if err := c.rewind(ctx, a); err != nil {
		c.fail(ctx, a, err)
	}
	cl, err := kgo.NewClient(opts...)
	if err != nil {
		c.fail(ctx, a, err)
		return
	}
	defer cl.Close()
	got := map[string]bool{}
	c.with(func() { c.got[a.ID] = got })
	for backoff.Sleep(ctx, c.Pace) {
		fetches := cl.PollFetches(ctx)
		c.judge(ctx, a, fetches)
		c.with(func() {
			for r := range fetches.RecordsAll() {
				if got[string(r.Value)] {
					c.repeats[a.ID]++
				}
				got[string(r.Value)] = true
			}
		})
	}
}

// passOn returns the values that an application makes of one, by topic.
func (a App) passOn(value string) map[string]string {
	out := map[string]string{}
	for _, topic := range a.Writes {
		if !strings.Contains(value, "/"+a.ID+">") {
			out[topic] = value + "/" + a.ID + ">" + topic
		}
	}
	return out
}

func (c *Crowd) transform(ctx context.Context, a App) {
	for again := c.session(ctx, a, false); again && ctx.Err() == nil; {
		again = c.session(ctx, a, true)
	}
}

// session runs one client of a transforming application, and reports whether another must follow it.
func (c *Crowd) session(ctx context.Context, a App, succeeds bool) (again bool) {
	s, err := kgo.NewGroupTransactSession(append(c.options(a), kgo.TransactionalID(a.ID), kgo.TransactionTimeout(time.Minute))...)
	if err != nil {
		c.fail(ctx, a, err)
		return false
	}
	defer s.Close()
	if succeeds { // this ends the predecessor's transaction, whose offsets keep the group waiting
		_, _, _ = s.Client().ProducerID(ctx) // Begin asks again
	}
	for backoff.Sleep(ctx, 2*c.Pace) {
		fetches := s.PollFetches(ctx)
		c.judge(ctx, a, fetches)
		if fetches.NumRecords() == 0 {
			continue
		}
		if err := s.Begin(); err != nil {
			c.fail(ctx, a, err)
			return false
		}
		var records []*kgo.Record
		for in := range fetches.RecordsAll() {
			for topic, value := range a.passOn(string(in.Value)) {
				records = append(records, &kgo.Record{Topic: topic, Key: in.Key, Value: []byte(value)})
			}
		}
		failed := s.ProduceSync(ctx, records...).FirstErr()
		// After an EndTxn without an answer, the transaction stays open in the client, and only the group knows its outcome.
		if _, err := s.End(ctx, kgo.TransactionEndTry(failed == nil)); err != nil && !isAnswer(err) {
			return true
		}
	}
	return false
}

// isAnswer reports whether an error is a broker's last word. The client has aborted then, and the next Begin tells the rest.
func isAnswer(err error) bool {
	e, ok := errors.AsType[*kerr.Error](err)
	return ok && !e.Retriable
}

// expected returns the values that each topic must hold once.
func (c *Crowd) expected() map[string][]string {
	all := map[string][]string{}
	var put func(topic, value string)
	put = func(topic, value string) {
		all[topic] = append(all[topic], value)
		for _, a := range c.apps {
			if slices.Contains(a.Reads, topic) {
				for to, next := range a.passOn(value) {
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

// Audit ends the producers. It waits until each topic holds exactly what follows from their acknowledged records, and each
// consumer has got all of that. The auditor reads through opts.
func (c *Crowd) Audit(ctx context.Context, opts ...kgo.Opt) error {
	defer context.AfterFunc(ctx, c.end)()
	c.quiet()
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
	// Once all is there, one more poll looks for repeats.
	for have, whole := map[string]int{}, false; ; {
		poll, cancel := context.WithTimeout(ctx, time.Second)
		fetches := cl.PollFetches(poll)
		cancel()
		fetches.EachRecord(func(r *kgo.Record) { have[string(r.Value)]++ })
		lacks, wrong := c.compare(want, have)
		switch {
		case wrong != nil || ctx.Err() != nil:
			return errors.Join(wrong, c.failed(), lacks)
		case c.failed() != nil && fetches.NumRecords() == 0:
			// An application has failed. That is reported only when all is read, because until then records only seem to lack.
			return errors.Join(wrong, c.failed(), lacks)
		case whole && lacks == nil && fetches.NumRecords() == 0:
			return nil
		}
		whole = lacks == nil
	}
}

func (c *Crowd) failed() (err error) {
	c.with(func() { err = errors.Join(c.faults[:min(len(c.faults), 5)]...) })
	return err
}

func (c *Crowd) compare(want map[string][]string, have map[string]int) (lacks, wrong error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	unasked := maps.Clone(have)
	for topic, values := range want {
		for _, value := range values {
			delete(unasked, value)
			if have[value] > 1 {
				return nil, fmt.Errorf("topic %s has %s %d times", topic, value, have[value])
			} else if have[value] == 0 {
				lacks = fmt.Errorf("topic %s lacks %s", topic, value)
			}
			for _, a := range c.apps {
				if lacks == nil && len(a.Writes) == 0 && slices.Contains(a.Reads, topic) && !c.got[a.ID][value] {
					lacks = fmt.Errorf("%s has not got %s", a.ID, value)
				}
			}
		}
	}
	for value := range unasked {
		return lacks, fmt.Errorf("%s was never acknowledged", value)
	}
	return lacks, nil
}
