package mirror

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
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
	metadataEvery = 3 * time.Second        // the regular interval; a new leader may have lost the end of an idle log (F4b)
	metadataLimit = 15 * time.Second       // for an answer
	metadataHurry = 150 * time.Millisecond // the interval while clients wait for a leader
	metadataPause = 100 * time.Millisecond // the shortest time between two requests
)

// poller keeps one cluster's metadata of some topics up to date.
//
// Kafka's metadata has no way to name only what has changed. So a poll asks for the brokers, and for the topics about
// which nothing else would tell in time. The fetch sessions of the others report new leaders, and a leader that is cut off
// leaves the list of brokers. All topics are asked for after any such news, and otherwise at [active.Pace]. Up to 250
// partitions, that is at every poll.
type poller struct {
	cl      *kgo.Client
	readers []*reader // they share each request; none is added once it runs
	wake    jobs.Wake
	log     func(error)
	hurried func() bool // it may be nil

	// These belong to run.
	brokers  map[int32]string // as the last answer had them
	wholeDue time.Time
}

// reader hears from a poller about its own topics alone.
type reader struct {
	topics func() []string
	urgent func() []string // those of the topics that every poll asks for
	set    func(*engine.Cluster)
	failed func(error) // may be nil
	// others takes the brokers instead, while only other readers have topics. It may be nil.
	others func(*engine.Cluster)

	// These belong to the poller's run.
	polled bool   // it had topics at the last poll of all
	told   string // the last error about a topic that was reported
}

func newPoller(cl *kgo.Client, log func(error), readers ...*reader) *poller {
	return &poller{cl: cl, readers: readers, wake: make(jobs.Wake, 1), log: log}
}

// refresh asks for newer metadata soon; it doesn't block.
func (p *poller) refresh() { p.wake.Wake() }

func (p *poller) run(ctx context.Context) {
	for ctx.Err() == nil {
		if err := p.poll(ctx); err != nil && ctx.Err() == nil {
			p.wholeDue = time.Time{}
			p.log(err)
			for _, r := range p.readers {
				if r.polled && r.failed != nil {
					r.failed(err)
				}
			}
		}
		backoff.Sleep(ctx, metadataPause)
		every := metadataEvery
		if p.hurried != nil && p.hurried() {
			every = metadataHurry
		}
		select {
		case <-p.wake:
			p.wholeDue = time.Time{}
		case <-time.After(every):
		case <-ctx.Done():
		}
	}
}

func (p *poller) poll(ctx context.Context) error {
	if time.Now().Before(p.wholeDue) {
		c, each, err := p.ask(ctx, func(r *reader) []string { return r.urgent() })
		if err != nil {
			return err
		}
		if maps.Equal(c.Brokers, p.brokers) {
			for i, r := range p.readers {
				if r.polled {
					own := about(c, each[i])
					own.Only = each[i]
					r.set(own)
				}
			}
			return nil
		}
	}
	topics := map[*reader][]string{}
	anyPolled := false
	for _, r := range p.readers {
		topics[r] = r.topics()
		r.polled = len(topics[r]) > 0
		anyPolled = anyPolled || r.polled
	}
	if !anyPolled {
		return nil
	}
	c, each, err := p.ask(ctx, func(r *reader) []string { return topics[r] })
	if err != nil {
		return err
	}
	partitions := 0
	for _, t := range c.Topics {
		partitions += len(t.Partitions)
	}
	p.brokers = c.Brokers
	p.wholeDue = time.Now().Add(active.Pace(partitions))
	for i, r := range p.readers {
		own := about(c, each[i])
		text := ""
		if err := firstUnsure(own); err != nil {
			text = err.Error()
			if text != r.told { // reported once, because a right may be missing for a long time
				p.log(err)
			}
		}
		r.told = text
		if r.polled {
			r.set(own)
		} else if r.others != nil {
			own.Only = each[i]
			r.others(own)
		}
	}
	return nil
}

// ask asks for some topics of each reader in one request, and returns whose they were.
func (p *poller) ask(ctx context.Context, of func(*reader) []string) (_ *engine.Cluster, each []map[string]bool, _ error) {
	all := map[string]bool{}
	for _, r := range p.readers {
		own := map[string]bool{}
		for _, topic := range of(r) {
			own[topic] = true
			all[topic] = true
		}
		each = append(each, own)
	}
	c, err := metadata(ctx, p.cl, sortedKeys(all))
	return c, each, err
}

// about returns the answer that a request for only some topics would have got.
func about(c *engine.Cluster, topics map[string]bool) *engine.Cluster {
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

// answerWait is how long a cluster may take to answer a first, small question.
const answerWait = 10 * time.Second

// brokers asks a cluster for its brokers and its id.
func brokers(ctx context.Context, cl *kgo.Client) (p *ask.Picture, err error) {
	err = answered(ctx, cl, func(ctx context.Context) (err error) {
		p, err = ask.Topics(ctx, cl)
		return err
	})
	return p, err
}

// answered runs a small request with a short timeout. If the cluster accepts
// connections and never answers, the error names its addresses.
func answered(ctx context.Context, cl *kgo.Client, do func(context.Context) error) error {
	tctx, cancel := transit.WithTimeout(ctx, answerWait, cl)
	defer cancel()
	err := do(tctx)
	if err != nil && ctx.Err() == nil && tctx.Err() != nil {
		seeds, _ := cl.OptValue(kgo.SeedBrokers).([]string)
		err = fmt.Errorf("%w: no answer from %s within %v: %w", kconn.ErrTimeout, strings.Join(seeds, ", "), answerWait, err)
	}
	return err
}

func firstUnsure(c *engine.Cluster) error {
	for _, name := range sortedKeys(c.TopicErrors) {
		return fmt.Errorf("metadata of topic %s: %w", name, c.TopicErrors[name])
	}
	return nil
}

// metadata asks for the metadata of topics. A topic that the cluster doesn't
// know is missing in the answer; one that it can't answer for now is Unsure, so
// that it isn't taken for deleted.
func metadata(ctx context.Context, cl *kgo.Client, topics []string) (*engine.Cluster, error) {
	ctx, cancel := transit.WithTimeout(ctx, metadataLimit, cl)
	defer cancel()
	m, err := askMetadata(ctx, cl, topics)
	if err != nil {
		return nil, fmt.Errorf("metadata: %w", err)
	}
	return clusterOf(m), nil
}

func clusterOf(m *ask.Picture) *engine.Cluster {
	c := &engine.Cluster{Brokers: map[int32]string{}, Topics: map[string]*engine.TopicMeta{}, TopicErrors: map[string]error{}}
	for _, b := range m.Brokers {
		c.Brokers[b.NodeID] = net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port)))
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

// maxMetaPartitions bounds what a garbled answer can make us allocate; Kafka's
// own limit for a whole cluster is of this size.
const maxMetaPartitions = 1 << 20

func topicMeta(t kadm.TopicDetail) *engine.TopicMeta {
	tm := &engine.TopicMeta{ID: ledger.ID(t.ID), Partitions: make([]engine.PartitionMeta, 0, len(t.Partitions))}
	for n, p := range t.Partitions {
		if n < 0 || n >= maxMetaPartitions {
			continue
		}
		for int(n) >= len(tm.Partitions) { // a partition that the answer skips has no known leader
			tm.Partitions = append(tm.Partitions, engine.PartitionMeta{Leader: -1, Epoch: -1})
		}
		tm.Partitions[n] = engine.PartitionMeta{Leader: p.Leader, Epoch: p.LeaderEpoch}
	}
	return tm
}

// sortedKeys keeps requests and logs in one order. The result is never nil, which would ask for all topics.
func sortedKeys[V any](m map[string]V) []string {
	return append([]string{}, slices.Sorted(maps.Keys(m))...)
}

// askMetadata asks for topics, or for all if topics is nil. The mirror's loops outlast a restart of the brokers.
func askMetadata(ctx context.Context, cl *kgo.Client, topics []string) (*ask.Picture, error) {
	return ask.Question{Topics: topics, All: topics == nil, Patient: true}.Ask(ctx, cl)
}
