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
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// TopicError is an error that says why the ledger's topic is unusable, for example because of its configs or its number of partitions, and
// how to fix that. Retrying doesn't help.
type TopicError problem.Problem

// WrongConfigs is the Kind of a [TopicError] about topic configs under which the ledger could lose entries.
const WrongConfigs = "ledger_config"

func (e *TopicError) Error() string { return e.Cause + ": " + (*problem.Problem)(e).ToDo().Words }

// Suggested returns the commands that the error's message suggests, for [problem.CommandsOf].
func (e *TopicError) Suggested() problem.Commands { return (*problem.Problem)(e).Suggested() }

func wrongPartitions(n int) error {
	return &TopicError{
		Cause: fmt.Sprintf("it has %d partitions, must have %d, as the number decides where each entry lies", n, Partitions),
		Remedy: "if no mirror has been recorded in it yet, delete it and start again; " +
			"else its content must be copied to a topic with the right number",
	}
}

// topicConfigs returns the configs for a new ledger topic. The segments roll early, because the log cleaner skips the active segment. Only
// cleanup.policy is required. The brokers may refuse the other configs, as long as the result passes [validateConfigs].
func topicConfigs(rf int) map[string]string {
	c := map[string]string{
		"cleanup.policy":                 "compact",
		"unclean.leader.election.enable": "false",
		"compression.type":               "producer",
		// enough for a partition's state with the most offset ranges (epoch.MaxSpans)
		"max.message.bytes":         strconv.Itoa(8 << 20),
		"segment.bytes":             strconv.Itoa(16 << 20),
		"segment.ms":                strconv.FormatInt((24 * time.Hour).Milliseconds(), 10),
		"min.cleanable.dirty.ratio": "0.1",
		"min.insync.replicas":       "1",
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
	return retryUntilDone(ctx, func() (name string, done bool, err error) {
		at, err := FindTopic(ctx, adm, rf)
		if err == nil {
			done, err = at.ensure(ctx, adm)
		}
		return at.Name, done, err
	})
}

// EnsureNamed is like [EnsureTopic], but creates or checks exactly the named topic, whichever other ledger topics the cluster has. name is
// [Topic] or [FailoversTopic].
func EnsureNamed(ctx context.Context, adm *kadm.Client, name string, rf int) error {
	return retryUntilDone(ctx, func() (string, bool, error) {
		at := DescribeTopic(ctx, adm, name, rf)
		if at.Err != nil && !at.status().absent() {
			return name, false, at.Err
		}
		done, err := at.ensure(ctx, adm)
		return name, done, err
	})
}

// retryUntilDone calls try until try reports that it is done, try fails permanently, or ctx ends.
func retryUntilDone(ctx context.Context, try func() (name string, done bool, err error)) error {
	var last error
	for pauses := backoff.New(10*time.Millisecond, 2*time.Second); ; { // a new topic appears within milliseconds
		name, done, err := try()
		switch {
		case err == nil && done:
			return nil
		case isDenied(err):
			return fmt.Errorf("ledger topic %s: grant Create, Describe, DescribeConfigs, Read and Write on it: %w", name, err)
		case isPermanent(err):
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

func isDenied(err error) bool {
	return errors.Is(err, kerr.TopicAuthorizationFailed) || errors.Is(err, kerr.ClusterAuthorizationFailed)
}

func isPermanent(err error) bool {
	var te *TopicError
	var ae *kadm.AuthError
	return errors.As(err, &te) || errors.As(err, &ae) || isDenied(err) ||
		errors.Is(err, kerr.SaslAuthenticationFailed) || errors.Is(err, kerr.PolicyViolation) || errors.Is(err, kerr.InvalidConfig)
}

// TopicInfo is the metadata of one of the ledger's topics on a cluster, together with the name and the replication factor that are needed
// to create the topic. Its Err is nil if the topic exists.
type TopicInfo struct {
	kadm.TopicDetail
	Name     string
	Replicas int // the replication factor with which the topic would be created
}

func (p TopicInfo) status() topicStatus { return topicStatus{p.Err, len(p.Partitions), p.IsInternal} }

// DescribeTopic requests the metadata of one topic, including the operations that the user is authorised for. rf has the same meaning as
// for [EnsureTopic].
func DescribeTopic(ctx context.Context, adm *kadm.Client, name string, rf int) TopicInfo {
	// Asking for the authorised operations bypasses kadm's cache, which can be 5 s old.
	md, err := adm.Metadata(kadm.WithAuthorizedOps(ctx), name)
	p := TopicInfo{TopicDetail: md.Topics[name], Name: name, Replicas: Replicas(rf, len(md.Brokers))}
	p.Err = cmp.Or(err, p.Err)
	if p.Err == nil && len(p.Partitions) == 0 {
		p.Err = kerr.UnknownTopicOrPartition
	}
	return p
}

// FindTopic returns the destination's ledger topic, or the topic that [EnsureTopic] would create. A topic that would be created has the
// name [FormerTopic] if the user is authorised only for that name. The result has a Name even after an error.
func FindTopic(ctx context.Context, adm *kadm.Client, rf int) (TopicInfo, error) {
	// `lockstep ledger move` copies the ledger to the topic with the new name, and deletes the topic with the former name last. So check
	// the former name first. In the opposite order, a move between the two checks could make both topics appear to be missing.
	former := DescribeTopic(ctx, adm, FormerTopic, rf)
	own := DescribeTopic(ctx, adm, Topic, rf)
	f := former.status()
	o := own.status()
	name, err := chooseName(ctx, adm, f, o)
	free := f.absent() && !f.internal
	switch {
	case f.denied() && o.absent():
		// The user may not describe the former topic, but a validate-only CreateTopics request may still show whether it exists.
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
		if _, _, err := own.ValidateCreate(ctx, adm); isDenied(err) {
			if _, _, err := former.ValidateCreate(ctx, adm); !isDenied(err) {
				return former, nil
			}
		}
	}
	return own, nil
}

// ReserveFormerName creates an empty topic under the name that earlier releases gave the ledger. The topic is needed after the ledger has
// moved to its new name. Without it, an earlier release would create an empty ledger under the former name, and would treat that ledger as
// valid.
func ReserveFormerName(ctx context.Context, adm *kadm.Client, rf int) error {
	_, err := adm.CreateTopic(ctx, 1, int16(rf), nil, FormerTopic)
	switch {
	case err == nil || errors.Is(err, kerr.TopicAlreadyExists):
		return nil // The topic exists, so no earlier release can create it.
	case isDenied(err) || brokerprobe.Refused(err) || errors.Is(err, kerr.InvalidReplicationFactor):
		return nil // The brokers would not let an earlier release create the topic either.
	}
	return fmt.Errorf("create topic %s: %w", FormerTopic, err)
}

func (p TopicInfo) partitions() int32 {
	if p.Name == FailoversTopic {
		return 1
	}
	return Partitions
}

// ensure makes one try to create or check the topic. done is false if the caller must try again.
func (p TopicInfo) ensure(ctx context.Context, adm *kadm.Client) (done bool, err error) {
	if p.Err == nil {
		for _, x := range p.Partitions.Sorted() {
			if x.Leader < 0 && len(p.Partitions) == int(p.partitions()) {
				return false, fmt.Errorf("partition %d has no leader; are its brokers up?", x.Partition)
			}
		}
		if p.Name == FailoversTopic {
			// This topic only keeps a second copy of facts about failovers. That copy is worth writing under any configs, so they are not
			// checked.
			return true, nil
		}
		return true, CheckTopic(ctx, adm, p.TopicDetail)
	}
	rf := p.Replicas
	create := func(configs map[string]string) error {
		resp, err := adm.CreateTopic(ctx, p.partitions(), int16(rf), pointers(configs), p.Name)
		return brokerprobe.WithBrokerMessage(err, resp.ErrMessage)
	}
	err = create(topicConfigs(rf))
	if brokerprobe.Refused(err) {
		var granted map[string]string
		granted, _, err = p.ValidateCreate(ctx, adm)
		if err == nil {
			err = create(granted)
		}
	}
	switch {
	case err == nil, errors.Is(err, kerr.TopicAlreadyExists):
		// The broker responds before Metadata shows the topic, so check again.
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

// ValidateCreate has the brokers validate the topic's creation, without creating it. It returns the configs with which [EnsureTopic] would
// create the topic, and the keys of the configs that the brokers refuse.
func (p TopicInfo) ValidateCreate(ctx context.Context, adm *kadm.Client) (granted map[string]string, refused []string, err error) {
	const needed = "cleanup.policy"
	wanted := topicConfigs(p.Replicas)
	policy := map[string]string{needed: wanted[needed]}
	delete(wanted, needed)
	var outcome map[string]kadm.Config // the configs that the topic would get, including the brokers' defaults
	granted, refused, err = brokerprobe.Configs(policy, wanted, func(configs map[string]string) error {
		all, err := adm.ValidateCreateTopics(ctx, p.partitions(), int16(p.Replicas), pointers(configs), p.Name)
		resp := all[p.Name]
		err = cmp.Or(err, brokerprobe.WithBrokerMessage(resp.Err, resp.ErrMessage))
		if err == nil {
			outcome = resp.Configs
		}
		return err
	})
	if brokerprobe.Refused(err) {
		err = fmt.Errorf("%w: have a topic of that name created with %d partitions and cleanup.policy=compact", err, p.partitions())
	}
	if err != nil {
		return nil, nil, err
	}
	return granted, refused, validateConfigs(p.Name, slices.Collect(maps.Values(outcome)))
}

func pointers(configs map[string]string) map[string]*string {
	out := map[string]*string{}
	for k, v := range configs {
		out[k] = &v
	}
	return out
}

// CheckTopic checks the number of partitions and the configs of an existing ledger topic, as [EnsureTopic] does.
func CheckTopic(ctx context.Context, adm *kadm.Client, t kadm.TopicDetail) error {
	if n := len(t.Partitions); n != Partitions {
		return wrongPartitions(n)
	}
	return checkConfigs(ctx, adm, t.Topic)
}

// checkConfigs returns an error if the topic's configs would let the brokers delete entries or elect a stale replica as leader.
func checkConfigs(ctx context.Context, adm *kadm.Client, topic string) error {
	rcs, err := adm.DescribeTopicConfigs(ctx, topic)
	rc, absent := rcs.On(topic, nil)
	if err := cmp.Or(err, absent, rc.Err); err != nil {
		return fmt.Errorf("describe configs: %w", err)
	}
	return validateConfigs(topic, rc.Configs)
}

func validateConfigs(topic string, configs []kadm.Config) error {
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
