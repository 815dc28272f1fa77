package detach

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/kafka/ask"
	"github.com/lockstep-kafka/lockstep/internal/kafka/brokerprobe"
)

// configs holds a topic's configs by name, as the destination's brokers describe them.
type configs map[string]kadm.Config

func (c configs) get(key string) string {
	entry := c[key]
	return entry.MaybeValue()
}

func (c configs) hasPolicy(word string) bool { return strings.Contains(c.get("cleanup.policy"), word) }

func (s *Session) configs(ctx context.Context, topic string) (configs, error) {
	all, err := s.adm.DescribeTopicConfigs(ctx, topic)
	out := configs{}
	for _, t := range all {
		err = errors.Join(err, t.Err)
		for _, c := range t.Configs {
			out[c.Key] = c
		}
	}
	if err != nil {
		return nil, fmt.Errorf("read the configs of topic %s: %w", topic, err)
	}
	return out, nil
}

// configOverrides returns the topic configs that a rewrite sets while both the old log and its copy exist. They keep the brokers from
// compacting, deleting or refusing records, and from changing timestamps. They also allow DeleteRecords, which brokers refuse for a topic
// that is only compacted.
func configOverrides() map[string]string {
	const never = "9223372036854775807"
	return map[string]string{
		"cleanup.policy":                      "delete",
		"retention.ms":                        "-1",
		"retention.bytes":                     "-1",
		"message.timestamp.type":              "CreateTime",
		"compression.type":                    "producer",
		"message.timestamp.before.max.ms":     never,
		"message.timestamp.after.max.ms":      never,
		"message.timestamp.difference.max.ms": never,
		"segment.bytes":                       strconv.Itoa(smallSegment), // only until the padding is written (see copier.pad)
	}
}

// isOptional reports whether `detach --rewrite` is still correct if it can't override the topic config with the given key. At worst, the
// broker then refuses a timestamp from the future, or a batch that it has recompressed. That makes the command fail, but damages nothing.
func isOptional(key string) bool {
	return key == "segment.bytes" || key == "message.timestamp.after.max.ms" || key == "compression.type"
}

// emptyValue is a single space. In the ledger's list of a topic's original configs, it stands for a config that was set to the empty
// string. That list uses "" for a config that was not set. The difference matters: an empty cleanup.policy keeps records for ever, and the
// default doesn't. If an earlier release restores the space unchanged, the result is still right, because brokers trim config values.
const emptyValue = " "

// originalConfigs returns the topic's own values of the configs that `detach --rewrite` will override. It has the brokers validate both the
// overrides and their reversal. If the brokers refuse an override that the command can do without (see isOptional), that config is left
// out.
func (s *Session) originalConfigs(ctx context.Context, topic string, now configs) (map[string]string, error) {
	needed := map[string]string{}
	wanted := map[string]string{}
	own := map[string]string{}
	for key, override := range configOverrides() {
		c, known := now[key]
		// Always list retention.ms, so that the result is never empty. The result is stored in the ledger, where an empty list means that
		// the rewrite has not begun.
		if key != "retention.ms" && (!known || now.get(key) == override) {
			continue
		}
		if c.Source == kmsg.ConfigSourceDynamicTopicConfig {
			own[key] = cmp.Or(now.get(key), emptyValue)
		}
		if isOptional(key) {
			wanted[key] = override
		} else {
			needed[key] = override
		}
	}
	granted, _, err := brokerprobe.Configs(needed, wanted, func(override map[string]string) error {
		return cmp.Or(alter(ctx, s.adm.ValidateAlterTopicConfigs, topic, changesTo(override, override)),
			alter(ctx, s.adm.ValidateAlterTopicConfigs, topic, changesTo(override, own)))
	})
	if err != nil {
		return nil, fmt.Errorf("a rewrite has to change %s of topic %s and to restore that: %w",
			strings.Join(slices.Sorted(maps.Keys(needed)), ", "), topic, err)
	}
	for key := range granted {
		granted[key] = own[key]
	}
	return granted, nil
}

// canPad reports whether the topic has a small segment.bytes during `detach --rewrite`. Only then can the command write enough padding to
// make the brokers begin a new segment (copier.pad gives the reason). original holds the configs that the command overrides.
func (c configs) canPad(original map[string]string) bool {
	_, changed := original["segment.bytes"]
	return changed || c.get("segment.bytes") == strconv.Itoa(smallSegment)
}

// revertedKeys returns the sorted names of the topic configs that `detach --rewrite` has overridden, and that somebody has changed again
// since.
func (c configs) revertedKeys(original map[string]string) (keys []string) {
	for key, override := range configOverrides() {
		if _, changed := original[key]; changed && key != "segment.bytes" && c.get(key) != override {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// overrideCheckInterval is how often `detach --rewrite` checks that retention and compaction are still switched off for the topic. An idle
// log cleaner sleeps for 15 s by default. The interval is much shorter, so that a changed config is usually corrected before the cleaner
// wakes up.
const overrideCheckInterval = time.Second

// keepOverrides guards the topic configs that `detach --rewrite` has overridden, until the returned function is called. It sets them again
// whenever somebody reverts them. That makes it unlikely that retention or compaction removes records meanwhile. keepOverrides doesn't
// detect such a loss: only the checksum that was taken beforehand does (see firstTry).
func (s *Session) keepOverrides(ctx context.Context, topic string, original map[string]string) (end func()) {
	// Use a channel to end the goroutine, and not a context. Cancelling a context would abandon a config request in flight, which could
	// then take effect after the original configs are restored.
	done := make(chan struct{})
	var wg sync.WaitGroup
	wg.Go(func() {
		tick := time.NewTicker(overrideCheckInterval)
		defer tick.Stop()
		for {
			select {
			case <-done:
				return
			case <-tick.C:
			}
			now, err := s.configs(ctx, topic)
			keys := now.revertedKeys(original)
			if err != nil || len(keys) == 0 || s.checkNotTakenOver(ctx, topic) != nil {
				continue
			}
			s.reportProgress("%s: something has set %s back, so it is changed again; pause whatever manages the topic's configs",
				topic, strings.Join(keys, ", "))
			overrides := configOverrides()
			maps.DeleteFunc(overrides, func(key, _ string) bool { return !slices.Contains(keys, key) })
			_ = alter(ctx, s.adm.AlterTopicConfigs, topic, changesTo(overrides, overrides)) // after an error, the next tick tries again
		}
	})
	return func() {
		close(done)
		wg.Wait()
	}
}

// changesTo returns the changes that set each config in keys to its value in values. The value "" removes the topic's own setting.
func changesTo(keys, values map[string]string) (changes []kadm.AlterConfig) {
	for key := range keys {
		c := kadm.AlterConfig{Op: kadm.DeleteConfig, Name: key}
		if values[key] != "" {
			c.Op = kadm.SetConfig
			c.Value = new(strings.TrimSpace(values[key]))
		}
		changes = append(changes, c)
	}
	return changes
}

// alterFunc is an admin client's method that either changes topic configs or only validates the change. It lets one helper send both kinds
// of request.
type alterFunc func(context.Context, []kadm.AlterConfig, ...string) (kadm.AlterConfigsResponses, error)

func alter(ctx context.Context, send alterFunc, topic string, changes []kadm.AlterConfig) error {
	responses, err := send(ctx, changes, topic)
	for _, a := range responses {
		err = errors.Join(err, brokerprobe.WithBrokerMessage(a.Err, a.ErrMessage))
	}
	return err
}

// setConfigs changes a topic's configs in one request. keys names the configs to change, and the values in that map are ignored. The new
// value of each config comes from the map values.
func (s *Session) setConfigs(ctx context.Context, topic string, keys, values map[string]string) error {
	if err := s.checkNotTakenOver(ctx, topic); err != nil {
		return err
	}
	changes := changesTo(keys, values)
	if err := alter(ctx, s.adm.AlterTopicConfigs, topic, changes); err != nil {
		return fmt.Errorf("change the configs of topic %s: %w", topic, err)
	}
	return s.awaitConfigs(ctx, topic, changes)
}

// restoreConfigs sets the configs that a rewrite has overridden back to their original values.
func (s *Session) restoreConfigs(ctx context.Context, topic string, original map[string]string) error {
	err := s.setConfigs(ctx, topic, original, original)
	if !brokerprobe.Refused(err) {
		return err
	}
	// The rewrite has set cleanup.policy to delete. Confluent Cloud doesn't let it change from delete straight back to compact,delete, so
	// set it to compact first. The validation before the rewrite can't detect this, because the policy is still compact,delete at that
	// time.
	now, failure := s.configs(ctx, topic)
	becomesCompacted := failure == nil && !now.hasPolicy("compact") && strings.Contains(now.policyAfter(original), "compact")
	if becomesCompacted {
		compact := map[string]string{"cleanup.policy": "compact"}
		err = s.setConfigs(ctx, topic, compact, compact)
		if err == nil {
			err = s.setConfigs(ctx, topic, original, original)
		}
	}
	if !brokerprobe.Refused(err) {
		return err
	}
	var own []string
	for _, key := range slices.Sorted(maps.Keys(original)) {
		own = append(own, key+"="+strings.TrimSpace(cmp.Or(original[key], "(the default)")))
	}
	return fmt.Errorf("%w; producers wait until the topic has %s again: set that at the brokers, and run the command again",
		err, strings.Join(own, ", "))
}

// policyAfter returns the cleanup.policy that the topic will have when a rewrite has restored its configs. It returns "" if the rewrite
// doesn't change the policy, or if the policy is unknown.
func (c configs) policyAfter(original map[string]string) string {
	own, changed := original["cleanup.policy"]
	if own != "" || !changed {
		return own
	}
	for _, inherited := range c["cleanup.policy"].Synonyms { // in the order of their precedence
		if inherited.Source != kmsg.ConfigSourceDynamicTopicConfig {
			return *cmp.Or(inherited.Value, new(""))
		}
	}
	return ""
}

// onlyConfigsLeft reports whether an earlier `detach --rewrite` has finished all partitions. Its only remaining work is then to restore the
// topic configs that it has overridden. In that case, the caller must not override the configs again, because an operator may have restored
// them by hand.
func (s *Session) onlyConfigsLeft(ctx context.Context, job rewriteJob) bool {
	r := &Report{Topic: job.topic}
	return job.overridesReverted && s.scanAll(ctx, r, s.partitionsOf(job.topic), nil, job.conf) == nil && *r.Same
}

// awaitConfigs waits until every broker has applied the changes.
func (s *Session) awaitConfigs(ctx context.Context, topic string, changes []kadm.AlterConfig) error {
	return retry(ctx, func() error {
		p, err := ask.Topics(ctx, s.cl)
		for _, b := range p.Brokers {
			err = errors.Join(err, s.checkBrokerConfigs(ctx, b.NodeID, topic, changes))
		}
		return err
	})
}

func (s *Session) checkBrokerConfigs(ctx context.Context, broker int32, topic string, changes []kadm.AlterConfig) error {
	all, err := ask.TopicConfigs(ctx, s.cl.Broker(int(broker)), topic)
	if _, responded := errors.AsType[*kerr.Error](err); responded {
		return err
	} else if err != nil {
		return retriableError{err}
	}
	for _, c := range changes {
		// Own says whether the topic itself sets the config. After a change without a value, the config must be unset. After any other
		// change, it must have the new value.
		set := all[topic].Own[c.Name]
		shouldBeSet := c.Value != nil
		if set != shouldBeSet || (set && all[topic].Values[c.Name] != *c.Value) {
			return retriableError{fmt.Errorf("broker %d has not heard of the new %s of topic %s", broker, c.Name, topic)}
		}
	}
	return nil
}
