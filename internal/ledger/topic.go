package ledger

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// TopicError is a problem with the ledger's topic. Retrying doesn't help.
type TopicError problem.Problem

// WrongConfigs is the kind of the [TopicError] for configs under which the topic loses entries.
const WrongConfigs = "ledger_config"

func (e *TopicError) Error() string { return e.Cause + ": " + (*problem.Problem)(e).ToDo().Words }

// Suggested serves [problem.CommandsOf].
func (e *TopicError) Suggested() problem.Commands { return (*problem.Problem)(e).Suggested() }

func wrongPartitions(n int) error {
	return &TopicError{
		Cause: fmt.Sprintf("it has %d partitions, must have %d, as the number decides where each entry lies", n, Partitions),
		Remedy: "if no mirror has been recorded in it yet, delete it and start again; " +
			"else its content must be copied to a topic with the right number",
	}
}

// topicConfigs returns the configs for a new ledger topic. Its segments roll early, because the cleaner skips the
// active segment. Only cleanup.policy must be set, and [judgeConfigs] has the last word.
func topicConfigs(rf int) map[string]string {
	c := map[string]string{
		"cleanup.policy":                 "compact",
		"unclean.leader.election.enable": "false",
		"compression.type":               "producer",
		"max.message.bytes":              strconv.Itoa(8 << 20), // a record with epoch.MaxSpans spans
		"segment.bytes":                  strconv.Itoa(16 << 20),
		"segment.ms":                     strconv.FormatInt((24 * time.Hour).Milliseconds(), 10),
		"min.cleanable.dirty.ratio":      "0.1",
		"min.insync.replicas":            "1",
	}
	if rf >= 3 {
		c["min.insync.replicas"] = "2"
	}
	return c
}

// EnsureTopic creates the ledger's topic or checks the existing one, and waits until every partition has a leader. rf
// is the replication factor, and 0 means the lower of 3 and the number of brokers. It retries temporary errors, such as
// a broker that is down, until ctx ends. It returns a [*TopicError] for an unusable topic.
func EnsureTopic(ctx context.Context, adm *kadm.Client, rf int) error {
	return persist(ctx, func() (name string, done bool, err error) {
		at, err := Find(ctx, adm, rf)
		if err == nil {
			done, err = at.ensure(ctx, adm)
		}
		return at.Name, done, err
	})
}

// EnsureNamed is [EnsureTopic] for [Topic] or [StopsTopic], whatever else the cluster has.
func EnsureNamed(ctx context.Context, adm *kadm.Client, name string, rf int) error {
	return persist(ctx, func() (string, bool, error) {
		at := Look(ctx, adm, name, rf)
		if at.Err != nil && !at.sight().absent() {
			return name, false, at.Err
		}
		done, err := at.ensure(ctx, adm)
		return name, done, err
	})
}

// persist repeats try until that is done, or fails for good.
func persist(ctx context.Context, try func() (name string, done bool, err error)) error {
	var last error
	for pauses := backoff.New(10*time.Millisecond, 2*time.Second); ; { // a new topic appears within milliseconds
		name, done, err := try()
		switch {
		case err == nil && done:
			return nil
		case denied(err):
			return fmt.Errorf("ledger topic %s: grant Create, Describe, DescribeConfigs, Read and Write on it: %w", name, err)
		case permanent(err):
			return fmt.Errorf("ledger topic %s: %w", name, err)
		case err != nil && ctx.Err() == nil:
			last = err
		}
		if !pauses.Sleep(ctx) {
			if last == nil {
				return fmt.Errorf("ledger topic %s: %w", name, context.Cause(ctx))
			}
			return fmt.Errorf("ledger topic %s: %w (last: %w)", name, context.Cause(ctx), last)
		}
	}
}

func denied(err error) bool {
	return errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.ClusterAuthorizationFailed)
}

func permanent(err error) bool {
	var te *TopicError
	var ae *kadm.AuthError
	return errors.As(err, &te) || errors.As(err, &ae) || denied(err) ||
		errors.Is(err, kerr.SaslAuthenticationFailed) || errors.Is(err, kerr.PolicyViolation) || errors.Is(err, kerr.InvalidConfig)
}

// Place is one of the ledger's topics on a cluster. Its Err is nil if it exists.
type Place struct {
	kadm.TopicDetail
	Name     string
	Replicas int // with which it would be created
}

func (p Place) sight() sight { return sight{p.Err, len(p.Partitions), p.IsInternal} }

// Look asks for one topic, with the user's rights on it. rf is as for [EnsureTopic].
func Look(ctx context.Context, adm *kadm.Client, name string, rf int) Place {
	// Asking for the authorised operations bypasses kadm's cache, which can be 5 s old.
	md, err := adm.Metadata(kadm.WithAuthorizedOps(ctx), name)
	p := Place{TopicDetail: md.Topics[name], Name: name, Replicas: Replicas(rf, len(md.Brokers))}
	p.Err = cmp.Or(err, p.Err)
	if p.Err == nil && len(p.Partitions) == 0 {
		p.Err = kerr.UnknownTopicOrPartition
	}
	return p
}

// Find returns the destination's ledger, or the one that [EnsureTopic] would create. That has the former name if the
// user's rights cover only that one. The result has a Name even after an error.
func Find(ctx context.Context, adm *kadm.Client, rf int) (Place, error) {
	former := Look(ctx, adm, FormerTopic, rf) // first, because a move deletes it last
	own := Look(ctx, adm, Topic, rf)
	f := former.sight()
	o := own.sight()
	name, err := choose(ctx, adm, f, o)
	free := f.absent() && !f.internal
	switch {
	case f.denied() && o.absent():
		// The brokers may still tell whether the hidden topic exists.
		all, _ := adm.ValidateCreateTopics(ctx, 1, int16(own.Replicas), nil, FormerTopic)
		if errors.Is(all[FormerTopic].Err, kerr.TopicAlreadyExists) {
			return former, err
		}
		return own, nil
	case err != nil:
		return own, err
	case name == FormerTopic, free && o.denied():
		return former, nil
	case free && o.absent():
		if _, _, err := own.Try(ctx, adm); denied(err) {
			if _, _, err := former.Try(ctx, adm); !denied(err) {
				return former, nil
			}
		}
	}
	return own, nil
}

// HoldFormerName creates an empty topic under the name that earlier releases gave the ledger. Once the ledger has moved to its new
// name, such a release would otherwise create an empty ledger there and believe it.
func HoldFormerName(ctx context.Context, adm *kadm.Client, rf int) error {
	_, err := adm.CreateTopic(ctx, 1, int16(rf), nil, FormerTopic)
	switch {
	case err == nil || errors.Is(err, kerr.TopicAlreadyExists):
		return nil // The topic exists, so no earlier release can create it.
	case denied(err) || trial.Refused(err) || errors.Is(err, kerr.InvalidReplicationFactor):
		return nil // The brokers would not let an earlier release create the topic either.
	}
	return fmt.Errorf("create topic %s: %w", FormerTopic, err)
}

func (p Place) partitions() int32 {
	if p.Name == StopsTopic {
		return 1
	}
	return Partitions
}

// ensure is one try; done is false when there is more to wait for.
func (p Place) ensure(ctx context.Context, adm *kadm.Client) (done bool, err error) {
	if p.Err == nil {
		for _, x := range p.Partitions.Sorted() {
			if x.Leader < 0 && len(p.Partitions) == int(p.partitions()) {
				return false, fmt.Errorf("partition %d has no leader; are its brokers up?", x.Partition)
			}
		}
		if p.Name == StopsTopic { // its descriptions are worth writing under any configs
			return true, nil
		}
		return true, CheckTopic(ctx, adm, p.TopicDetail)
	}
	rf := p.Replicas
	create := func(configs map[string]string) error {
		resp, err := adm.CreateTopic(ctx, p.partitions(), int16(rf), pointers(configs), p.Name)
		return trial.Explained(err, resp.ErrMessage)
	}
	err = create(topicConfigs(rf))
	if trial.Refused(err) {
		var granted map[string]string
		granted, _, err = p.Try(ctx, adm)
		if err == nil {
			err = create(granted)
		}
	}
	switch {
	case err == nil, errors.Is(err, kerr.TopicAlreadyExists):
		// The broker answers before Metadata shows the topic, so check again.
		return false, nil
	case errors.Is(err, kerr.InvalidReplicationFactor):
		return false, fmt.Errorf("create with replication factor %d: %w: bring the brokers up, or set destination.ledger_replication_factor", rf, err)
	}
	return false, fmt.Errorf("create: %w", err)
}

// Replicas returns the replication factor of a new ledger topic. configured is 0 if the operator has not chosen one.
func Replicas(configured, brokers int) int {
	if configured > 0 {
		return configured
	}
	return min(3, max(1, brokers))
}

// Try has the brokers validate the topic's creation. It returns the configs with which
// [EnsureTopic] would create it, and the keys that it would do without.
func (p Place) Try(ctx context.Context, adm *kadm.Client) (granted map[string]string, refused []string, err error) {
	const needed = "cleanup.policy"
	wanted := topicConfigs(p.Replicas)
	policy := map[string]string{needed: wanted[needed]}
	delete(wanted, needed)
	var outcome map[string]kadm.Config // with the brokers' defaults
	granted, refused, err = trial.Configs(policy, wanted, func(configs map[string]string) error {
		all, err := adm.ValidateCreateTopics(ctx, p.partitions(), int16(p.Replicas), pointers(configs), p.Name)
		resp := all[p.Name]
		err = cmp.Or(err, trial.Explained(resp.Err, resp.ErrMessage))
		if err == nil {
			outcome = resp.Configs
		}
		return err
	})
	if trial.Refused(err) {
		err = fmt.Errorf("%w: have a topic of that name created with %d partitions and cleanup.policy=compact", err, p.partitions())
	}
	if err != nil {
		return nil, nil, err
	}
	return granted, refused, judgeConfigs(p.Name, slices.Collect(maps.Values(outcome)))
}

func pointers(configs map[string]string) map[string]*string {
	out := map[string]*string{}
	for k, v := range configs {
		out[k] = &v
	}
	return out
}

// CheckTopic returns the error that [EnsureTopic] would have for the existing topic t.
func CheckTopic(ctx context.Context, adm *kadm.Client, t kadm.TopicDetail) error {
	if n := len(t.Partitions); n != Partitions {
		return wrongPartitions(n)
	}
	return checkConfigs(ctx, adm, t.Topic)
}

// checkConfigs refuses a topic whose policy would delete entries or let a
// stale replica lead.
func checkConfigs(ctx context.Context, adm *kadm.Client, topic string) error {
	rcs, err := adm.DescribeTopicConfigs(ctx, topic)
	rc, absent := rcs.On(topic, nil)
	if err := cmp.Or(err, absent, rc.Err); err != nil {
		return fmt.Errorf("describe configs: %w", err)
	}
	return judgeConfigs(topic, rc.Configs)
}

func judgeConfigs(topic string, configs []kadm.Config) error {
	have := map[string]string{}
	for _, c := range configs {
		have[c.Key] = c.MaybeValue()
	}
	want := map[string]string{"cleanup.policy": "compact", "unclean.leader.election.enable": "false"}
	var wrong, fix []string
	for _, k := range slices.Sorted(maps.Keys(want)) {
		if v, ok := have[k]; ok && v != want[k] {
			wrong = append(wrong, k+"="+v)
			fix = append(fix, k+"="+want[k])
		}
	}
	if len(wrong) > 0 {
		return &TopicError{
			Kind: WrongConfigs, Cause: "it has " + strings.Join(wrong, ", "),
			Remedy: "set " + strings.Join(fix, ", ") + " (kafka-configs.sh --alter --topic " + topic + ")",
		}
	}
	return nil
}
