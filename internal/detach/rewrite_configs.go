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
	"github.com/lockstep-kafka/lockstep/internal/kafka/trial"
)

type configs map[string]kadm.Config

func (c configs) get(key string) string {
	entry := c[key]
	return entry.MaybeValue()
}

func (c configs) policy(word string) bool { return strings.Contains(c.get("cleanup.policy"), word) }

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

// heldConfigs keep the brokers from cleaning, deleting, refusing or restamping records while both logs exist. They also
// allow DeleteRecords, which brokers refuse on a topic that is only compacted.
func heldConfigs() map[string]string {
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
		"segment.bytes":                       strconv.Itoa(smallSegment), // only until the partitions are padded
	}
}

// dispensable reports whether a rewrite is still correct without a held config. A broker that refuses a timestamp
// from the future, or a batch that it has compressed anew, fails the copy and harms nothing.
func dispensable(key string) bool {
	return key == "segment.bytes" || key == "message.timestamp.after.max.ms" || key == "compression.type"
}

// emptyValue stands for a topic's own value that is empty, because "" stands for none. An empty cleanup.policy keeps
// records for ever, and the default doesn't. Brokers trim values, so an earlier release restores this one rightly too.
const emptyValue = " "

// originals returns the topic's own values of the configs that a rewrite will change. It has the brokers validate
// that change and the way back, and leaves out the dispensable configs that they refuse.
func (s *Session) originals(ctx context.Context, topic string, now configs) (map[string]string, error) {
	needed := map[string]string{}
	wanted := map[string]string{}
	own := map[string]string{}
	for key, held := range heldConfigs() {
		c, known := now[key]
		// retention.ms is always listed, so that the result is never empty.
		if key != "retention.ms" && (!known || now.get(key) == held) {
			continue
		}
		if c.Source == kmsg.ConfigSourceDynamicTopicConfig {
			own[key] = cmp.Or(now.get(key), emptyValue)
		}
		if dispensable(key) {
			wanted[key] = held
		} else {
			needed[key] = held
		}
	}
	granted, _, err := trial.Configs(needed, wanted, func(held map[string]string) error {
		return cmp.Or(alter(ctx, s.adm.ValidateAlterTopicConfigs, topic, changesTo(held, held)),
			alter(ctx, s.adm.ValidateAlterTopicConfigs, topic, changesTo(held, own)))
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

// pads reports whether the segments are small while a rewrite changes the given configs.
func (c configs) pads(original map[string]string) bool {
	_, changed := original["segment.bytes"]
	return changed || c.get("segment.bytes") == strconv.Itoa(smallSegment)
}

// unheld returns the sorted keys that a rewrite has changed and that don't have their held values.
func (c configs) unheld(original map[string]string) (keys []string) {
	for key, held := range heldConfigs() {
		if _, changed := original[key]; changed && key != "segment.bytes" && c.get(key) != held {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// holdEvery is well below the 15 s for which an idle cleaner sleeps by default.
const holdEvery = time.Second

// keepHeld sets the held configs again whenever something has set them back, until the returned function is called.
// That makes a loss rare, and only the comparison with the first try makes it known.
func (s *Session) keepHeld(ctx context.Context, topic string, original map[string]string) (end func()) {
	done := make(chan struct{}) // not a context, because a request that is given up could land after the restoring one
	var wg sync.WaitGroup
	wg.Go(func() {
		tick := time.NewTicker(holdEvery)
		defer tick.Stop()
		for {
			select {
			case <-done:
				return
			case <-tick.C:
			}
			now, err := s.configs(ctx, topic)
			keys := now.unheld(original)
			if err != nil || len(keys) == 0 || s.inCharge(ctx, topic) != nil {
				continue
			}
			s.say("%s: something has set %s back, so it is changed again; pause whatever manages the topic's configs",
				topic, strings.Join(keys, ", "))
			held := heldConfigs()
			maps.DeleteFunc(held, func(key, _ string) bool { return !slices.Contains(keys, key) })
			_ = alter(ctx, s.adm.AlterTopicConfigs, topic, changesTo(held, held)) // the next look tries again
		}
	})
	return func() {
		close(done)
		wg.Wait()
	}
}

// changesTo gives the keys their values. "" removes the topic's own value.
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

// alterFunc changes topics' configs, or only validates the change.
type alterFunc func(context.Context, []kadm.AlterConfig, ...string) (kadm.AlterConfigsResponses, error)

func alter(ctx context.Context, send alterFunc, topic string, changes []kadm.AlterConfig) error {
	answers, err := send(ctx, changes, topic)
	for _, a := range answers {
		err = errors.Join(err, trial.Explained(a.Err, a.ErrMessage))
	}
	return err
}

// setConfigs sets the given keys to their values in one request.
func (s *Session) setConfigs(ctx context.Context, topic string, keys, values map[string]string) error {
	if err := s.inCharge(ctx, topic); err != nil {
		return err
	}
	changes := changesTo(keys, values)
	if err := alter(ctx, s.adm.AlterTopicConfigs, topic, changes); err != nil {
		return fmt.Errorf("change the configs of topic %s: %w", topic, err)
	}
	return s.awaitConfigs(ctx, topic, changes)
}

// restore gives a topic its own configs back.
func (s *Session) restore(ctx context.Context, topic string, original map[string]string) error {
	err := s.setConfigs(ctx, topic, original, original)
	if !trial.Refused(err) {
		return err
	}
	// Confluent Cloud lets a topic go from delete to both policies only by way of compact. No validation shows that while
	// the topic still has both.
	now, failure := s.configs(ctx, topic)
	becomesCompacted := failure == nil && !now.policy("compact") && strings.Contains(now.policyAfter(original), "compact")
	if becomesCompacted {
		compact := map[string]string{"cleanup.policy": "compact"}
		err = s.setConfigs(ctx, topic, compact, compact)
		if err == nil {
			err = s.setConfigs(ctx, topic, original, original)
		}
	}
	if !trial.Refused(err) {
		return err
	}
	var own []string
	for _, key := range slices.Sorted(maps.Keys(original)) {
		own = append(own, key+"="+strings.TrimSpace(cmp.Or(original[key], "(the default)")))
	}
	return fmt.Errorf("%w; producers wait until the topic has %s again: set that at the brokers, and run the command again",
		err, strings.Join(own, ", "))
}

// policyAfter returns the cleanup policy that a topic gets back from a rewrite, or "" if that is unchanged or unknown.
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

// onlyConfigsLeft reports whether an earlier command has rewritten all partitions. Holding the configs again would then
// undo what an operator has restored by hand.
func (s *Session) onlyConfigsLeft(ctx context.Context, job rewriting) bool {
	r := &Report{Topic: job.topic}
	return job.unheld && s.surveyAll(ctx, r, s.partitionsOf(job.topic), nil, job.conf) == nil && *r.Same
}

// awaitConfigs waits until every broker knows the changes.
func (s *Session) awaitConfigs(ctx context.Context, topic string, changes []kadm.AlterConfig) error {
	return retry(ctx, func() error {
		p, err := ask.Topics(ctx, s.cl)
		for _, b := range p.Brokers {
			err = errors.Join(err, s.knowsConfigs(ctx, b.NodeID, topic, changes))
		}
		return err
	})
}

func (s *Session) knowsConfigs(ctx context.Context, broker int32, topic string, changes []kadm.AlterConfig) error {
	all, err := ask.TopicConfigs(ctx, s.cl.Broker(int(broker)), topic)
	if _, answered := errors.AsType[*kerr.Error](err); answered {
		return err
	} else if err != nil {
		return passingError{err}
	}
	for _, c := range changes {
		// Own says whether the topic itself sets the config, and a change without a value removes that setting. The broker has not
		// applied the change if it lacks a config that was set, still has one that was removed, or has another value.
		set := all[topic].Own[c.Name]
		shouldBeSet := c.Value != nil
		if set != shouldBeSet || (set && all[topic].Values[c.Name] != *c.Value) {
			return passingError{fmt.Errorf("broker %d has not heard of the new %s of topic %s", broker, c.Name, topic)}
		}
	}
	return nil
}
