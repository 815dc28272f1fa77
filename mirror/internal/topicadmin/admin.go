// Package topicadmin describes a cluster's topics, and creates, grows and
// configures the topics of a mirror's destination. alter.go serves groups' configs too.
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
	"github.com/lockstep-kafka/lockstep/internal/kafka/logread"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// Admin changes the topics of a mirror's destination.
type Admin struct {
	to  *kgo.Client
	dst *kadm.Client
	rf  int16
}

// New returns an Admin that creates topics with rf replicas. With -1 it goes by
// each [Wish].
func New(cl *kgo.Client, rf int16) *Admin { return &Admin{to: cl, dst: kadm.NewClient(cl), rf: rf} }

// RefusedError is the destination's refusal of a topic, as opposed to a passing
// failure.
type RefusedError struct {
	Reason string // a short and stable word, used as a metric label
	Err    error
}

func (e *RefusedError) Error() string { return e.Err.Error() }
func (e *RefusedError) Unwrap() error { return e.Err }

func refusal(reason, format string, args ...any) error {
	return &RefusedError{Reason: reason, Err: fmt.Errorf(format, args...)}
}

// Topic is a destination topic that is ready for writes.
type Topic struct {
	kadm.TopicDetail
	Configs topicrules.Configs // as they were before Ensure altered any; nil if unknown
	Refused map[string]string  // a warning for each optional key that was refused
}

// Wish describes what a destination topic should be.
type Wish struct {
	Topic      string
	Partitions int
	Replicas   int // of the source's topic
	// Plan returns the changes to the present configs, which are nil for a topic that has yet to be created. replicas
	// is the topic's replication factor, or 0 if that is unknown.
	Plan func(have topicrules.Configs, replicas int) (topicrules.Plan, error)
	// Optional lists the keys whose refusal is only a warning.
	Optional []string
}

// Ensure creates a topic together with its configs, or adds partitions to it and
// alters the configs that differ. have is nil if the topic does not exist.
func (a *Admin) Ensure(ctx context.Context, w Wish, have *kadm.TopicDetail) (_ *Topic, err error) {
	n := w.Partitions
	if have == nil {
		return a.ensureNew(ctx, w)
	}
	if len(have.Partitions) < n {
		if err := a.grow(ctx, w.Topic, n); err != nil {
			return nil, err
		}
		have, err = a.await(ctx, w.Topic, n)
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

// configure alters the configs that differ.
func (a *Admin) configure(ctx context.Context, w Wish, d *Topic) (*Topic, error) {
	plan, err := w.Plan(d.Configs, Replicas(d.Partitions))
	if err != nil {
		return nil, err
	}
	d.Refused, err = a.apply(ctx, w, plan)

	both := plan.Alter["cleanup.policy"]
	refusedUncompacted := trial.Refused(err) && !d.Configs.Compacted()
	if refusedUncompacted && strings.Contains(both, "compact") && strings.Contains(both, "delete") {
		// Confluent Cloud lets a topic go from delete to both policies only by way of compact.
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
func (a *Admin) ensureNew(ctx context.Context, w Wish) (*Topic, error) {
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
	if trial.Refused(err) {
		if least := required.Beyond(Inherits(ctx, a.dst, w.Topic)); len(least.Alter) < len(required.Alter) {
			partial = true
			cs, err = a.create(ctx, w, rf, least.Alter)
		}
	}
	if err != nil {
		return nil, err
	}
	have, err := a.await(ctx, w.Topic, w.Partitions)
	if err != nil {
		return nil, err
	}
	d := &Topic{TopicDetail: *have, Configs: cs}
	switch {
	case partial: // the optional configs are tried one by one
		return a.Ensure(ctx, w, have)
	case len(cs) > len(plan.Alter): // only now is it known what the topic inherits
		return a.configure(ctx, w, d)
	}
	return d, nil
}

// Inherits returns the configs that a new topic would have if none were set (KIP-525). It returns none if the brokers
// don't tell.
func Inherits(ctx context.Context, dst *kadm.Client, topic string) topicrules.Configs {
	bare, _ := dst.ValidateCreateTopics(ctx, 1, -1, nil, topic)
	return ConfigsOf(slices.Collect(maps.Values(bare[topic].Configs)))
}

// apply alters the topic's configs, and returns a warning for each optional one
// that the destination refuses.
func (a *Admin) apply(ctx context.Context, w Wish, plan topicrules.Plan) (refused map[string]string, err error) {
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
			refused[k] = fmt.Sprintf("%s=%s is in force on the source and can't be set here, so %s: %v", k, v, topicrules.Without(k), err)
		case RefusedConfig(err):
			refused[k] = fmt.Sprintf("%s is no longer wanted and can't be deleted here: %v", k, err)
		case err != nil:
			return nil, err
		}
	}
	return refused, a.alter(ctx, w.Topic, required)
}

// RefusedConfig reports whether the destination has refused a config for good.
func RefusedConfig(err error) bool {
	return trial.Refused(err) || errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.GroupAuthorizationFailed)
}

// Lookup returns the destination's topic, or nil if it does not exist.
func (a *Admin) Lookup(ctx context.Context, topic string) (*kadm.TopicDetail, error) {
	t, err := ask.Topic(ctx, a.to, topic)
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

// create returns the configs in force on the new topic, or nil if the broker
// does not tell them.
func (a *Admin) create(ctx context.Context, w Wish, rf int16, want map[string]string) (topicrules.Configs, error) {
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
		// Seen while a broker is down: the next sync tries again.
		return nil, fmt.Errorf("create topic %s on the destination: %w (%s)", topic, err, problem.Quoted(r.ErrMessage))
	case r.Err != nil:
		return nil, refusal("create_topic", "the destination refuses topic %s: %w (%s)", topic, r.Err, problem.Quoted(r.ErrMessage))
	}
	return nil, fmt.Errorf("create topic %s on the destination: %w", topic, err)
}

// grow adds partitions up to n.
func (a *Admin) grow(ctx context.Context, topic string, n int) error {
	rs, err := a.dst.UpdatePartitions(ctx, n, topic)
	if err != nil {
		return fmt.Errorf("add partitions to topic %s on the destination: %w", topic, err)
	}
	for _, r := range rs {
		switch {
		case errors.Is(r.Err, kerr.InvalidPartitions) && a.grown(ctx, topic, n): // another instance was quicker
		case errors.Is(r.Err, kerr.InvalidReplicationFactor): // while a broker is down, as in create
			return fmt.Errorf("add partitions to topic %s on the destination: %w (%s)", topic, r.Err, problem.Quoted(r.ErrMessage))
		case r.Err != nil:
			return refusal("create_partitions", "the destination refuses more partitions of topic %s (needs Alter on it): %w (%s)",
				topic, r.Err, problem.Quoted(r.ErrMessage))
		}
	}
	return nil
}

// grownLimit is how long metadata may take to show the partitions that another instance has added.
const grownLimit = 3 * time.Second

// grown reports whether the topic has n partitions. A service can refuse a count with the same error code.
func (a *Admin) grown(ctx context.Context, topic string, n int) bool {
	ctx, cancel := context.WithTimeout(ctx, grownLimit)
	defer cancel()
	for pauses := backoff.New(10*time.Millisecond, time.Second); ; {
		t, err := ask.Topic(ctx, a.to, topic)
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

// await waits until metadata shows the topic with n partitions that have
// leaders: CreateTopics is answered before that.
func (a *Admin) await(ctx context.Context, topic string, n int) (*kadm.TopicDetail, error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for pauses := backoff.New(10*time.Millisecond, time.Second); ; {
		p, err := ask.Topics(ctx, a.to, topic)
		if t := p.Topic(topic); t.Err == nil && len(t.Partitions) >= n && allLed(t.Partitions) {
			served(ctx, p, topic)
			return &t, nil
		}
		if !pauses.Sleep(ctx) {
			return nil, fmt.Errorf("topic %s was created on the destination but has not got leaders for its %d partitions: %w",
				topic, n, errors.Join(ctx.Err(), err, p.Unsure()))
		}
	}
}

func allLed(ps kadm.PartitionDetails) bool {
	for _, p := range ps {
		if p.Leader < 0 || p.Err != nil {
			return false
		}
	}
	return true
}

// servedLimit is how long a new topic's leaders are waited for.
const servedLimit = 10 * time.Second

// served waits until the leaders serve a new topic's partitions. Metadata names
// the leaders at once, but a broker needs some milliseconds for each partition.
// Partitions that start together share their ledger writes, so a short wait pays.
// After servedLimit the remaining partitions retry by themselves.
func served(ctx context.Context, p *ask.Picture, topic string) {
	ctx, cancel := context.WithTimeout(ctx, servedLimit)
	defer cancel()
	for left, pauses := p.Keys(topic), backoff.New(10*time.Millisecond, 200*time.Millisecond); ; {
		ends := p.Offsets(ctx, logread.HighWatermark, left)
		left = slices.DeleteFunc(left, func(k partkey.Key) bool {
			err := ends.Of(topic, k.Partition).Err
			return !errors.Is(err, kerr.NotLeaderForPartition) &&
				!errors.Is(err, kerr.UnknownTopicOrPartition) &&
				!errors.Is(err, kerr.LeaderNotAvailable)
		})
		if len(left) == 0 || !pauses.Sleep(ctx) {
			return
		}
	}
}
