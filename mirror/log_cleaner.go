package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/backoff"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/mirror/internal/destlog"
	"github.com/lockstep-kafka/lockstep/mirror/internal/engine"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicadmin"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topics"
)

// topicCleaner suspends and resumes log compaction for a topic on the destination, by altering the topic's configs. It implements
// [Cleaner].
type topicCleaner struct{ m *Manager }

// cleanerConfigs returns one broker's values of the topic configs that are changed to suspend compaction. If broker is -1, any broker is
// queried.
func (t topicCleaner) cleanerConfigs(ctx context.Context, broker int32, topic string) (topicConfigs, error) {
	from := kmsg.Requestor(t.m.client)
	if broker >= 0 {
		from = t.m.client.Broker(int(broker))
	}
	found, err := topicadmin.Describe(ctx, from, []string{topic}, topicrules.CleanerPauseKeys()...)
	err = errors.Join(err, found[topic].Err)
	if err != nil {
		return nil, fmt.Errorf("describe configs of topic %s on the destination (needs DescribeConfigs on it): %w", topic, err)
	}
	return found[topic].Configs, nil
}

func (t topicCleaner) Was(ctx context.Context, topic string) (map[string]string, error) {
	have, err := t.cleanerConfigs(ctx, -1, topic)
	if err != nil {
		return nil, err
	}
	for _, r := range t.m.suspendingPartitions(topic) {
		// Another partition has already tried to suspend compaction, so the topic's current configs may not be the original ones. Return
		// the original values that this other partition has stored in the ledger.
		return r.Cleaner, nil
	}
	own, _ := have.Split()
	was := map[string]string{}
	for _, k := range topicrules.CleanerPauseKeys() {
		was[k] = own[k]
	}
	return was, nil
}

func (t topicCleaner) Hold(ctx context.Context, topic string) error {
	return t.suspend(ctx, topic, topics.PropagationTime)
}

// suspend switches the log cleaner off for a topic. Several sets of topic configs can do that, and suspend tries them in turn. If no broker
// reports a set as applied within timeout, the destination is assumed to ignore that set.
func (t topicCleaner) suspend(ctx context.Context, topic string, timeout time.Duration) error {
	brokers, err := t.replicaBrokers(ctx, topic)
	if err != nil {
		return err
	}
	// lacking are the brokers whose log cleaner may still run on the topic.
	lacking, err := t.stillCompacting(ctx, brokers, topic)
	var refusals []error
	for _, configs := range topicrules.CleanerPauseConfigs() {
		if err != nil || len(lacking) == 0 {
			break
		}
		err = t.alter(ctx, topic, configs)
		if topicadmin.RefusedConfig(err) {
			refusals = append(refusals, err)
			err = nil
			continue
		}
		pauses := backoff.New(10*time.Millisecond, time.Second)
		for end := time.Now().Add(timeout); err == nil && len(lacking) > 0; {
			if !time.Now().Before(end) || !pauses.Sleep(ctx) {
				break // The brokers have had their time to apply the configs, or ctx has ended.
			}
			lacking, err = t.stillCompacting(ctx, lacking, topic)
		}
		if len(lacking) < len(brokers) {
			break
		}
		refusals = append(refusals, fmt.Errorf("it accepts %v and ignores that", configs))
	}
	switch {
	case err != nil || ctx.Err() != nil:
		return errors.Join(err, ctx.Err())
	case len(lacking) == len(brokers):
		// Callers let a failover go on after ErrCannotSuspendCleaner. The refusals are added only as text, so that callers don't see a
		// wrapped authorization error and make the failover fail.
		return fmt.Errorf("%w for topic %s: %s", engine.ErrCannotSuspendCleaner,
			topic, strings.ReplaceAll(errors.Join(refusals...).Error(), "\n", "; "))
	case len(lacking) > 0:
		return fmt.Errorf("broker %d has not yet applied the configs that switch off the cleaner for topic %s", lacking[0], topic)
	case t.m.configsContested(topic):
		return engine.ErrCleanerContested
	}
	return nil
}

// replicaBrokers returns the brokers that must confirm that a topic's compaction is suspended. These are the brokers with an online
// replica. An offline broker need not confirm, because it loads the new configs before it can compact anything.
func (t topicCleaner) replicaBrokers(ctx context.Context, topic string) (ids []int32, _ error) {
	ts, err := requestMetadata(ctx, t.m.client, []string{topic})
	if err != nil {
		return nil, fmt.Errorf("look up topic %s on the destination: %w", topic, err)
	}
	for _, p := range ts.Topic(topic).Partitions {
		for _, b := range p.Replicas {
			if !slices.Contains(ids, b) && !slices.Contains(p.OfflineReplicas, b) {
				ids = append(ids, b)
			}
		}
	}
	if len(ids) == 0 {
		return nil, destlog.ErrNoLeader
	}
	return ids, nil
}

// stillCompacting returns the brokers, among those given, whose log cleaner may still run on the topic.
func (t topicCleaner) stillCompacting(ctx context.Context, brokers []int32, topic string) (ids []int32, _ error) {
	for _, b := range brokers {
		have, err := t.cleanerConfigs(ctx, b, topic)
		if err != nil {
			return brokers, err
		}
		if !have.CleanerOff() {
			ids = append(ids, b)
		}
	}
	return ids, nil
}

func (t topicCleaner) Release(ctx context.Context, topic string, partition int32, was map[string]string) (bool, error) {
	for _, r := range t.m.suspendingPartitions(topic) {
		if r.Partition != partition && r.Shadow != nil {
			return false, nil
		}
	}
	err := t.alter(ctx, topic, was)
	if !topicadmin.RefusedConfig(err) {
		return true, err
	}
	// The destination has refused one of the configs. Presumably it also refused that config when compaction was suspended, so the config
	// still has its original value. Try again with only the configs that differ from their original values.
	have, err := t.cleanerConfigs(ctx, -1, topic)
	if err != nil {
		return true, err
	}
	own, _ := have.Split()
	changed := maps.Clone(was)
	maps.DeleteFunc(changed, func(k, v string) bool { return own[k] == v })
	return true, t.alter(ctx, topic, changed)
}

// suspendingPartitions returns the ledger's states of those partitions of a topic for which Lockstep has suspended compaction, or has tried
// to. Each state holds the topic's original configs.
func (m *Manager) suspendingPartitions(topic string) (rs []*ledger.PartitionState) {
	m.opts.View.EachOf(topic, func(e *ledger.Partition) {
		if e.Record != nil && e.Record.Cleaner != nil {
			rs = append(rs, e.Record)
		}
	})
	return rs
}

// alter sets configs of a topic, and deletes those whose value is "".
func (t topicCleaner) alter(ctx context.Context, topic string, to map[string]string) error {
	if len(to) == 0 {
		return nil
	}
	var cs []kadm.AlterConfig
	for _, k := range sortedKeys(to) {
		if v := to[k]; v != "" {
			cs = append(cs, kadm.AlterConfig{Op: kadm.SetConfig, Name: k, Value: &v})
		} else {
			cs = append(cs, kadm.AlterConfig{Op: kadm.DeleteConfig, Name: k})
		}
	}
	rs, err := t.m.admin.AlterTopicConfigs(ctx, cs, topic)
	if err != nil {
		return fmt.Errorf("alter configs of topic %s on the destination: %w", topic, err)
	}
	var errs []error
	for _, r := range rs {
		if r.Err != nil {
			errs = append(errs, fmt.Errorf("the destination refuses %v for topic %s (needs AlterConfigs on it): %w (%s)",
				to, topic, r.Err, problem.Quoted(r.ErrMessage)))
		}
	}
	return errors.Join(errs...)
}
