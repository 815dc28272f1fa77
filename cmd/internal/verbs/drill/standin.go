package drill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// standInSpec holds the partition count, replication factor and configs of a stand-in, the temporary topic on which a drill rehearses a
// failover. The drill copies these settings from a real topic. It doesn't copy that topic's records, because other users may have rights on
// the stand-in.
type standInSpec struct {
	partitions int32
	replicas   int16
	configs    map[string]*string
}

// affectsFailover reports whether a topic config changes how the topic fails over, so that the stand-in needs it too. Retention configs are
// not included, because a short retention would only delete the drill's records.
func affectsFailover(key string) bool {
	return slices.Contains([]string{
		"cleanup.policy", "compression.type", "max.message.bytes", "message.timestamp.type", "min.insync.replicas",
	}, key)
}

func standInSpecs(ctx context.Context, source *kgo.Client, topics []string) ([]standInSpec, error) {
	details, err := ask.Topics(ctx, source, topics...)
	if err != nil {
		return nil, fmt.Errorf("look the topics up on the source: %w", err)
	}
	configs, _ := ask.TopicConfigs(ctx, source, topics...) // each topic's result has its own error
	out := make([]standInSpec, len(topics))
	for i, topic := range topics {
		t := details.Topic(topic)
		of := configs[topic]
		if err := cmp.Or(t.Err, of.Err); err != nil {
			return nil, fmt.Errorf("topic %s on the source: %w", topic, err)
		}
		out[i] = standInSpec{int32(len(t.Partitions)), int16(t.Partitions.NumReplicas()), map[string]*string{}}
		for key, value := range of.Values {
			if of.Own[key] && affectsFailover(key) {
				out[i].configs[key] = &value
			}
		}
	}
	return out, nil
}

func (d *drill) create(ctx context.Context) (string, error) {
	if err := errors.Join(d.checkStandInRights(ctx, "source", d.source), d.checkStandInRights(ctx, "destination", d.proxy)); err != nil {
		return "", err
	}
	if err := d.announce(ctx); err != nil {
		return "", fmt.Errorf("announce the drill in the ledger: %w", err)
	}
	for i, topic := range d.standIns {
		s := d.specs[i]
		if a, err := kadm.NewClient(d.source).CreateTopic(ctx, s.partitions, s.replicas, s.configs, topic); err != nil {
			return "", fmt.Errorf("create topic %s on the source: %w %s", topic, err, problem.Quoted(a.ErrMessage))
		}
		for p := range s.partitions {
			d.logs = append(d.logs, &expectedLog{topic: topic, partition: p, acked: map[int64]string{}})
		}
	}
	return fmt.Sprintf("%s with %s on the source: %s%s_*",
		plural.Of(len(d.standIns), "stand-in topic"), plural.Of(len(d.logs), "partition"), ledger.DrillPrefix, d.result.ID), nil
}

// checkStandInRights checks that a cluster will let Lockstep's user use and delete the stand-ins, before any stand-in is created. Brokers
// return a user's rights on a topic name even if the topic doesn't exist (KIP-430).
func (d *drill) checkStandInRights(ctx context.Context, side string, cl *kgo.Client) error {
	p, err := ask.MetadataQuery{Topics: d.standIns[:1], Rights: true}.Send(ctx, cl)
	if err != nil {
		return fmt.Errorf("the %s does not answer: %w", side, err)
	}
	var lacks []string
	t := p.Topic(d.standIns[0])
	for _, op := range []kmsg.ACLOperation{
		kmsg.ACLOperationRead, kmsg.ACLOperationWrite, kmsg.ACLOperationDelete, kmsg.ACLOperationDescribeConfigs,
	} {
		switch {
		case errors.Is(t.Err, kerr.TopicAuthorizationFailed):
			lacks = append(lacks, op.String()) // The user may not even describe the topic.
		case len(t.AuthorizedOperations) == 0:
			// The broker has not returned the user's rights, so no right is known to be missing.
		case !slices.Contains(t.AuthorizedOperations, op):
			lacks = append(lacks, op.String())
		}
	}
	if len(lacks) > 0 {
		return fmt.Errorf("on the %s, Lockstep's user lacks %s on the drill's topics: "+
			"run `kafka-acls.sh --bootstrap-server BROKER --add --allow-principal User:NAME --operation All "+
			"--resource-pattern-type prefixed --topic %s --group %[3]s` there",
			side, strings.Join(lacks, ", "), ledger.DrillPrefix)
	}
	if _, err := kadm.NewClient(cl).DeleteTopic(ctx, d.standIns[0]); errors.Is(err, kerr.TopicDeletionDisabled) {
		return fmt.Errorf("the %s has delete.topic.enable=false, so the drill could not remove its topics", side)
	}
	return nil
}
