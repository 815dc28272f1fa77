// Package topicadmin describes a cluster's topics. On a mirror's destination, it creates topics, adds partitions and alters configs. The
// functions in alter.go also handle group configs.
package topicadmin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// Admin is an admin client for a mirror's destination. It creates topics, adds partitions and alters topic configs, so that each topic
// matches its source.
type Admin struct {
	client *kgo.Client
	dst    *kadm.Client
	rf     int16
}

// New returns an Admin that creates topics with the replication factor rf. If rf is -1, the replication factor is chosen from each topic's
// [Spec].
func New(cl *kgo.Client, rf int16) *Admin { return &Admin{client: cl, dst: kadm.NewClient(cl), rf: rf} }

// RefusedError is the error returned when the destination rejects a request to create, describe or change a topic. It lets callers
// distinguish a rejection from a temporary failure.
type RefusedError struct {
	Reason string // a short and stable word, used as a metric label
	Err    error
}

func (e *RefusedError) Error() string { return e.Err.Error() }
func (e *RefusedError) Unwrap() error { return e.Err }

func refusal(reason, format string, args ...any) error {
	return &RefusedError{Reason: reason, Err: fmt.Errorf(format, args...)}
}

// Topic is the result of [Admin.Ensure]: the metadata and configs of a destination topic that is ready for the mirror's writes.
type Topic struct {
	kadm.TopicDetail
	Configs topicrules.Configs // the configs before Ensure altered any; nil if unknown
	Refused map[string]string  // a warning for each optional key that was refused
}

// Spec is the desired state of a destination topic: its name, partition count, replicas and configs. [Admin.Ensure] creates or alters the
// topic to match the Spec.
type Spec struct {
	Topic      string
	Partitions int
	Replicas   int // the replication factor of the source's topic
	// Plan returns the config changes that the topic needs. have is the topic's current configs, or nil if the topic doesn't exist yet.
	// replicas is the topic's replication factor, or 0 if unknown.
	Plan func(have topicrules.Configs, replicas int) (topicrules.Plan, error)
	// Optional lists the config keys that the destination may refuse. Such a refusal causes a warning instead of an error.
	Optional []string
}

// Ensure makes a destination topic match w. have is the existing topic, or nil. Ensure creates a missing topic together with its configs.
// For an existing topic, it adds partitions and alters the configs that differ.
func (a *Admin) Ensure(ctx context.Context, w Spec, have *kadm.TopicDetail) (_ *Topic, err error) {
	n := w.Partitions
	if have == nil {
		return a.ensureNew(ctx, w)
	}
	if len(have.Partitions) < n {
		if err := a.grow(ctx, w.Topic, n); err != nil {
			return nil, err
		}
		have, err = a.awaitLeaders(ctx, w.Topic, n)
		if err != nil {
			return nil, err
		}
	}
	cs, err := Configs(ctx, a.dst, w.Topic)
	if err != nil {
		return nil, refusal("describe_configs", "%w", err)
	}
	return a.configure(ctx, w, &Topic{TopicDetail: *have, Configs: cs[w.Topic]})
}

// configure alters the topic configs that differ from w.
func (a *Admin) configure(ctx context.Context, w Spec, d *Topic) (*Topic, error) {
	plan, err := w.Plan(d.Configs, Replicas(d.Partitions))
	if err != nil {
		return nil, err
	}
	d.Refused, err = a.apply(ctx, w, plan)

	both := plan.Alter["cleanup.policy"]
	refusedUncompacted := brokerprobe.Refused(err) && !d.Configs.Compacted()
	if refusedUncompacted && strings.Contains(both, "compact") && strings.Contains(both, "delete") {
		// Confluent Cloud doesn't let cleanup.policy change directly from delete to compact and delete. The policy must be set to compact
		// first.
		plan.Alter = maps.Clone(plan.Alter)
		plan.Alter["cleanup.policy"] = "compact"
		d.Refused, err = a.apply(ctx, w, plan)
		if err == nil {
			err = a.alter(ctx, w.Topic, topicrules.Plan{Alter: map[string]string{"cleanup.policy": both}})
		}
	}
	if err != nil {
		return nil, err
	}
	return d, nil
}

// ensureNew creates the destination's topic.
func (a *Admin) ensureNew(ctx context.Context, w Spec) (*Topic, error) {
	rf, replicas, err := a.replicasFor(ctx, w)
	if err != nil {
		return nil, err
	}
	plan, err := w.Plan(nil, replicas)
	if err != nil {
		return nil, err
	}
	cs, err := a.create(ctx, w, rf, plan.Alter)
	required := plan.Without(w.Optional...)
	partial := RefusedConfig(err) && len(required.Alter) < len(plan.Alter)
	if partial {
		cs, err = a.create(ctx, w, rf, required.Alter)
	}
	if brokerprobe.Refused(err) {
		if least := required.WithoutInherited(InheritedConfigs(ctx, a.dst, w.Topic)); len(least.Alter) < len(required.Alter) {
			partial = true
			cs, err = a.create(ctx, w, rf, least.Alter)
		}
	}
	if err != nil {
		return nil, err
	}
	have, err := a.awaitLeaders(ctx, w.Topic, w.Partitions)
	if err != nil {
		return nil, err
	}
	d := &Topic{TopicDetail: *have, Configs: cs}
	switch {
	case partial: // The topic was created without some configs, which Ensure now tries to set.
		return a.Ensure(ctx, w, have)
	case len(cs) > len(plan.Alter):
		// The CreateTopics response has revealed the configs that the topic inherits, so the changes are planned again.
		return a.configure(ctx, w, d)
	}
	return d, nil
}

// InheritedConfigs returns the configs that a new topic would have if none were set (KIP-525). The result is empty if the brokers don't
// report them.
func InheritedConfigs(ctx context.Context, dst *kadm.Client, topic string) topicrules.Configs {
	bare, _ := dst.ValidateCreateTopics(ctx, 1, -1, nil, topic)
	return ConfigsOf(slices.Collect(maps.Values(bare[topic].Configs)))
}

// apply alters the topic's configs, and returns a warning for each optional config that the destination refuses.
func (a *Admin) apply(ctx context.Context, w Spec, plan topicrules.Plan) (refused map[string]string, err error) {
	required := plan.Without(w.Optional...)
	each := plan.ByKey()
	err = a.alter(ctx, w.Topic, plan)
	if !RefusedConfig(err) || len(required.ByKey()) == len(each) {
		return nil, err
	}
	refused = map[string]string{}
	for _, k := range w.Optional {
		v, sets := plan.Alter[k]
		switch err := a.alter(ctx, w.Topic, each[k]); {
		case RefusedConfig(err) && sets:
			refused[k] = fmt.Sprintf("%s=%s is in force on the source and can't be set here, so %s: %v",
				k, v, topicrules.RefusalEffect(k), err)
		case RefusedConfig(err):
			refused[k] = fmt.Sprintf("%s is no longer wanted and can't be deleted here: %v", k, err)
		case err != nil:
			return nil, err
		}
	}
	return refused, a.alter(ctx, w.Topic, required)
}

// RefusedConfig reports whether err means that the destination has permanently refused a config.
func RefusedConfig(err error) bool {
	return brokerprobe.Refused(err) || errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.GroupAuthorizationFailed)
}

// Lookup returns the destination's topic, or nil if it does not exist.
func (a *Admin) Lookup(ctx context.Context, topic string) (*kadm.TopicDetail, error) {
	t, err := ask.Topic(ctx, a.client, topic)
	switch {
	case ask.Absent(err):
		return nil, nil
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return nil, refusal("authorization", "look up topic %s on the destination (needs Describe on it): %w", topic, err)
	case err != nil:
		return nil, fmt.Errorf("look up topic %s on the destination: %w", topic, err)
	}
	return &t, nil
}

// create creates the topic, and returns the configs in force on it. The configs are nil if the response doesn't contain them.
func (a *Admin) create(ctx context.Context, w Spec, rf int16, want map[string]string) (topicrules.Configs, error) {
	topic := w.Topic
	cs := map[string]*string{}
	for k, v := range want {
		cs[k] = &v
	}
	r, err := a.dst.CreateTopic(ctx, int32(w.Partitions), rf, cs, topic)
	switch {
	case err == nil && len(r.Configs) > 0:
		return ConfigsOf(slices.Collect(maps.Values(r.Configs))), nil
	case err == nil, errors.Is(err, kerr.TopicAlreadyExists):
		return nil, nil
	case errors.Is(err, kerr.InvalidReplicationFactor):
		// This error occurs while a broker is down, so it is not a refusal. The next sync retries.
		return nil, fmt.Errorf("create topic %s on the destination: %w (%s)", topic, err, problem.Quoted(r.ErrMessage))
	case r.Err != nil:
		return nil, refusal("create_topic", "the destination refuses topic %s: %w (%s)", topic, r.Err, problem.Quoted(r.ErrMessage))
	}
	return nil, fmt.Errorf("create topic %s on the destination: %w", topic, err)
}

// grow raises the topic's partition count to n.
func (a *Admin) grow(ctx context.Context, topic string, n int) error {
	rs, err := a.dst.UpdatePartitions(ctx, n, topic)
	if err != nil {
		return fmt.Errorf("add partitions to topic %s on the destination: %w", topic, err)
	}
	for _, r := range rs {
		switch {
		case errors.Is(r.Err, kerr.InvalidPartitions) && a.hasPartitions(ctx, topic, n): // another instance has added them
		case errors.Is(r.Err, kerr.InvalidReplicationFactor): // A broker may be down, so this is not a refusal.
			return fmt.Errorf("add partitions to topic %s on the destination: %w (%s)", topic, r.Err, problem.Quoted(r.ErrMessage))
		case r.Err != nil:
			return refusal("create_partitions", "the destination refuses more partitions of topic %s (needs Alter on it): %w (%s)",
				topic, r.Err, problem.Quoted(r.ErrMessage))
		}
	}
	return nil
}

// partitionsTimeout is how long metadata may take to show the partitions that another instance has added.
const partitionsTimeout = 3 * time.Second

// hasPartitions waits briefly for the topic to have n partitions, and reports whether it has them. It is called after CreatePartitions
// fails with INVALID_PARTITIONS. That error can mean either that the partitions already exist, or that a hosted service refuses the count.
func (a *Admin) hasPartitions(ctx context.Context, topic string, n int) bool {
	ctx, cancel := context.WithTimeout(ctx, partitionsTimeout)
	defer cancel()
	for pauses := backoff.New(10*time.Millisecond, 200*time.Millisecond); ; {
		t, err := ask.Topic(ctx, a.client, topic)
		if err == nil && len(t.Partitions) >= n {
			return true
		}
		if !pauses.Sleep(ctx) {
			return false
		}
	}
}

func (a *Admin) alter(ctx context.Context, topic string, plan topicrules.Plan) error {
	var acs []kadm.AlterConfig
	for _, k := range slices.Sorted(maps.Keys(plan.Alter)) {
		v := plan.Alter[k]
		acs = append(acs, kadm.AlterConfig{Op: kadm.SetConfig, Name: k, Value: &v})
	}
	for _, k := range plan.Drop {
		acs = append(acs, kadm.AlterConfig{Op: kadm.DeleteConfig, Name: k})
	}
	if len(acs) == 0 {
		return nil
	}
	rs, err := a.dst.AlterTopicConfigs(ctx, acs, topic)
	if err != nil {
		return fmt.Errorf("alter configs of topic %s on the destination: %w", topic, err)
	}
	for _, r := range rs {
		if r.Err != nil {
			return refusal("alter_configs", "the destination refuses configs of topic %s (needs AlterConfigs on it): %w (%s)",
				topic, r.Err, problem.Quoted(r.ErrMessage))
		}
	}
	return nil
}

// awaitLeaders waits until metadata shows the topic with n partitions that all have leaders. The CreateTopics response arrives before that.
func (a *Admin) awaitLeaders(ctx context.Context, topic string, n int) (*kadm.TopicDetail, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for pauses := backoff.New(10*time.Millisecond, 200*time.Millisecond); ; {
		p, err := ask.Topics(ctx, a.client, topic)
		if t := p.Topic(topic); t.Err == nil && len(t.Partitions) >= n && allHaveLeaders(t.Partitions) {
			awaitServing(ctx, p, topic)
			return &t, nil
		}
		if !pauses.Sleep(ctx) {
			return nil, fmt.Errorf("topic %s was created on the destination but has not got leaders for its %d partitions: %w",
				topic, n, errors.Join(ctx.Err(), err, p.TopicErr()))
		}
	}
}

func allHaveLeaders(ps kadm.PartitionDetails) bool {
	for _, p := range ps {
		if p.Leader < 0 || p.Err != nil {
			return false
		}
	}
	return true
}

// servingTimeout limits the wait for a new topic's leaders to serve requests.
const servingTimeout = 10 * time.Second

// awaitServing waits until the leaders of a new topic serve requests for its partitions. Metadata shows the leaders at once, but a broker
// needs some milliseconds to set up each partition. The wait lets all partitions begin mirroring together, so that their ledger writes can
// be batched. A partition that isn't served after servingTimeout retries by itself later.
func awaitServing(ctx context.Context, p *ask.Snapshot, topic string) {
	ctx, cancel := context.WithTimeout(ctx, servingTimeout)
	defer cancel()
	for waiting, pauses := p.Keys(topic), backoff.New(10*time.Millisecond, 200*time.Millisecond); ; {
		ends := p.Offsets(ctx, logread.HighWatermark, waiting)
		waiting = slices.DeleteFunc(waiting, func(k partkey.Key) bool {
			err := ends.Of(topic, k.Partition).Err
			return !errors.Is(err, kerr.NotLeaderForPartition) &&
				!errors.Is(err, kerr.UnknownTopicOrPartition) &&
				!errors.Is(err, kerr.LeaderNotAvailable)
		})
		if len(waiting) == 0 || !pauses.Sleep(ctx) {
			return
		}
	}
}
