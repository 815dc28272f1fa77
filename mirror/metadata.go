package mirror

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/kconn"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/network/transit"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/jobs"
)

const (
	// metadataEvery is the regular interval between two Metadata requests to a cluster. It is short because a new leader may have lost the
	// end of a log. If nothing is being written to that log, no Produce response reveals the loss (F4b).
	metadataEvery     = 3 * time.Second
	metadataTimeout   = 15 * time.Second       // how long to wait for a response
	metadataFastEvery = 150 * time.Millisecond // the interval while clients wait for a leader
	metadataPause     = 100 * time.Millisecond // the shortest time between two requests
)

// metadataPoller sends Metadata requests to one cluster regularly, and passes the brokers and the partition leaders on to its subscribers.
//
// Kafka can't report only what has changed, so a request for all topics is costly. The poller sends one at the interval of
// [active.ScanInterval], which for up to 250 partitions means at every poll. It also sends one when a Fetch response has reported a new
// leader, or when the list of brokers has changed.
//
// The polls in between request only the brokers and the subscribers' urgent topics. A topic is urgent if only a poll can detect its new
// leaders in time.
type metadataPoller struct {
	cl             *kgo.Client
	subscribers    []*metadataSubscriber // They share each request. None may be added once the poller runs.
	wake           jobs.WakeChan
	log            func(error)
	shouldPollFast func() bool // shouldPollFast reports whether to poll at the interval metadataFastEvery. It may be nil.

	// Only run uses the following fields.
	brokers     map[int32]string // from the last response about all topics
	fullPollDue time.Time
}

// metadataSubscriber is a set of callbacks for one user of a [metadataPoller]. Through them, that user lists the topics that it needs, and
// receives the Kafka metadata of only these topics.
type metadataSubscriber struct {
	topics func() []string
	urgent func() []string // the topics that every poll must request
	update func(*engine.Cluster)
	failed func(error) // may be nil
	// updateBrokers is called instead of update when this subscriber has no topics, but another subscriber has some. It receives only the
	// brokers. It may be nil.
	updateBrokers func(*engine.Cluster)

	// Only the poller's method run uses the following fields.
	polled    bool   // the subscriber had topics at the last full poll
	loggedErr string // the last error about a topic that was logged
}

func newMetadataPoller(cl *kgo.Client, log func(error), subscribers ...*metadataSubscriber) *metadataPoller {
	return &metadataPoller{cl: cl, subscribers: subscribers, wake: make(jobs.WakeChan, 1), log: log}
}

// refresh makes the poller request all metadata soon. It doesn't block.
func (p *metadataPoller) refresh() { p.wake.Wake() }

func (p *metadataPoller) run(ctx context.Context) {
	for ctx.Err() == nil {
		if err := p.poll(ctx); err != nil && ctx.Err() == nil {
			p.fullPollDue = time.Time{}
			p.log(err)
			for _, r := range p.subscribers {
				if r.polled && r.failed != nil {
					r.failed(err)
				}
			}
		}
		backoff.Sleep(ctx, metadataPause)
		every := metadataEvery
		if p.shouldPollFast != nil && p.shouldPollFast() {
			every = metadataFastEvery
		}
		select {
		case <-p.wake:
			p.fullPollDue = time.Time{}
		case <-time.After(every):
		case <-ctx.Done():
		}
	}
}

func (p *metadataPoller) poll(ctx context.Context) error {
	if time.Now().Before(p.fullPollDue) {
		c, each, err := p.request(ctx, func(r *metadataSubscriber) []string { return r.urgent() })
		if err != nil {
			return err
		}
		if maps.Equal(c.Brokers, p.brokers) {
			for i, r := range p.subscribers {
				if r.polled {
					own := filterTopics(c, each[i])
					own.Only = each[i]
					r.update(own)
				}
			}
			return nil
		}
	}
	topics := map[*metadataSubscriber][]string{}
	anyPolled := false
	for _, r := range p.subscribers {
		topics[r] = r.topics()
		r.polled = len(topics[r]) > 0
		anyPolled = anyPolled || r.polled
	}
	if !anyPolled {
		return nil
	}
	c, each, err := p.request(ctx, func(r *metadataSubscriber) []string { return topics[r] })
	if err != nil {
		return err
	}
	partitions := 0
	for _, t := range c.Topics {
		partitions += len(t.Partitions)
	}
	p.brokers = c.Brokers
	p.fullPollDue = time.Now().Add(active.ScanInterval(partitions))
	for i, r := range p.subscribers {
		own := filterTopics(c, each[i])
		text := ""
		if err := firstTopicError(own); err != nil {
			text = err.Error()
			if text != r.loggedErr { // The error is logged only once, because a right may be missing for a long time.
				p.log(err)
			}
		}
		r.loggedErr = text
		if r.polled {
			r.update(own)
		} else if r.updateBrokers != nil {
			own.Only = each[i]
			r.updateBrokers(own)
		}
	}
	return nil
}

// request fetches the metadata for all subscribers in one request. topicsOf returns the topics to request for a subscriber. each[i] holds
// the topics of subscriber i.
func (p *metadataPoller) request(
	ctx context.Context,
	topicsOf func(*metadataSubscriber) []string,
) (_ *engine.Cluster, each []map[string]bool, _ error) {
	all := map[string]bool{}
	for _, r := range p.subscribers {
		own := map[string]bool{}
		for _, topic := range topicsOf(r) {
			own[topic] = true
			all[topic] = true
		}
		each = append(each, own)
	}
	c, err := fetchCluster(ctx, p.cl, sortedKeys(all))
	return c, each, err
}

// filterTopics returns the part of c that a Metadata request for only the given topics would have returned.
func filterTopics(c *engine.Cluster, topics map[string]bool) *engine.Cluster {
	own := &engine.Cluster{Brokers: c.Brokers, Topics: make(map[string]*engine.TopicMeta, len(topics)), TopicErrors: map[string]error{}}
	for topic := range topics {
		if t := c.Topics[topic]; t != nil {
			own.Topics[topic] = t
		} else if err := c.TopicErrors[topic]; err != nil {
			own.TopicErrors[topic] = err
		}
	}
	return own
}

// firstResponseTimeout is how long a cluster may take to respond to a first, small request.
const firstResponseTimeout = 10 * time.Second

// fetchBrokers requests a cluster's brokers and its id.
func fetchBrokers(ctx context.Context, cl *kgo.Client) (p *ask.Snapshot, err error) {
	err = withShortTimeout(ctx, cl, func(ctx context.Context) (err error) {
		p, err = ask.Topics(ctx, cl)
		return err
	})
	return p, err
}

// withShortTimeout runs a small request with a short timeout. If the cluster accepts connections but never responds, the error contains the
// cluster's addresses.
func withShortTimeout(ctx context.Context, cl *kgo.Client, do func(context.Context) error) error {
	tctx, cancel := transit.WithTimeout(ctx, firstResponseTimeout, cl)
	defer cancel()
	err := do(tctx)
	if err != nil && ctx.Err() == nil && tctx.Err() != nil {
		seeds, _ := cl.OptValue(kgo.SeedBrokers).([]string)
		err = fmt.Errorf("%w: no answer from %s within %v: %w", kconn.ErrTimeout, strings.Join(seeds, ", "), firstResponseTimeout, err)
	}
	return err
}

func firstTopicError(c *engine.Cluster) error {
	for _, name := range sortedKeys(c.TopicErrors) {
		return fmt.Errorf("metadata of topic %s: %w", name, c.TopicErrors[name])
	}
	return nil
}

// fetchCluster requests the metadata of topics. A topic that doesn't exist is missing from the result. A topic with any other error is
// listed in TopicErrors, so that it isn't mistaken for a deleted topic.
func fetchCluster(ctx context.Context, cl *kgo.Client, topics []string) (*engine.Cluster, error) {
	ctx, cancel := transit.WithTimeout(ctx, metadataTimeout, cl)
	defer cancel()
	m, err := requestMetadata(ctx, cl, topics)
	if err != nil {
		return nil, fmt.Errorf("metadata: %w", err)
	}
	return clusterOf(m), nil
}

func clusterOf(m *ask.Snapshot) *engine.Cluster {
	c := &engine.Cluster{Brokers: map[int32]string{}, Topics: map[string]*engine.TopicMeta{}, TopicErrors: map[string]error{}}
	for _, b := range m.Brokers {
		c.Brokers[b.NodeID] = ask.Address(b)
	}
	for name, t := range m.Topics {
		switch {
		case t.Err == nil:
			c.Topics[name] = topicMeta(t)
		case !ask.Absent(t.Err):
			c.TopicErrors[name] = t.Err
		}
	}
	return c
}

// maxMetaPartitions limits how much memory a garbled Metadata response can cause to be allocated. Kafka's own limit on the partitions of a
// whole cluster is of this size.
const maxMetaPartitions = 1 << 20

func topicMeta(t kadm.TopicDetail) *engine.TopicMeta {
	tm := &engine.TopicMeta{ID: ledger.ID(t.ID), Partitions: make([]engine.PartitionMeta, 0, len(t.Partitions))}
	for n, p := range t.Partitions {
		if n < 0 || n >= maxMetaPartitions {
			continue
		}
		for int(n) >= len(tm.Partitions) { // A partition that is missing from the response has no known leader.
			tm.Partitions = append(tm.Partitions, engine.PartitionMeta{Leader: -1, Epoch: -1})
		}
		tm.Partitions[n] = engine.PartitionMeta{Leader: p.Leader, Epoch: p.LeaderEpoch}
	}
	return tm
}

// sortedKeys returns a map's keys in order, so that requests and logs are repeatable. The result is never nil, because a Metadata request
// with a nil list means all topics.
func sortedKeys[V any](m map[string]V) []string {
	return append([]string{}, slices.Sorted(maps.Keys(m))...)
}

// requestMetadata requests the metadata of topics, or of all topics if topics is nil. It keeps retrying while all brokers are unreachable,
// because the mirror's loops must outlast a restart of the brokers.
func requestMetadata(ctx context.Context, cl *kgo.Client, topics []string) (*ask.Snapshot, error) {
	return ask.MetadataQuery{Topics: topics, All: topics == nil, WaitForBrokers: true}.Send(ctx, cl)
}
