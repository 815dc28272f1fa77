package mirror

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
)

// The destination's log cleaner keeps the later record of a key, even a dead one.
// It must therefore not run while live records precede dead ones.
// min.compaction.lag.ms is not enough, because mirrored records bring their old
// timestamps along. A dirty ratio of 1 is never exceeded and keeps the cleaner
// away, provided that max.compaction.lag.ms is unlimited too.

// Cleaner lets a partition suspend compaction of its destination topic.
type Cleaner interface {
	// Was returns the topic's own values of the configs that Hold changes, as they
	// were before any partition's Hold; "" means not set. A nil map means that
	// compaction can't be suspended.
	Was(ctx context.Context, topic string) (map[string]string, error)
	// Hold suspends compaction. It succeeds only if every broker has the new configs.
	Hold(ctx context.Context, topic string) error
	// Release restores the configs. It does nothing and returns false while another
	// partition of the topic still needs the hold.
	Release(ctx context.Context, topic string, partition int32, was map[string]string) (bool, error)
}

type noCleaner struct{}

func (noCleaner) Was(context.Context, string) (map[string]string, error) { return nil, nil }
func (noCleaner) Hold(context.Context, string) error                     { return nil }
func (noCleaner) Release(context.Context, string, int32, map[string]string) (bool, error) {
	return true, nil
}

// cleanerHold returns the configs that suspend compaction.
func cleanerHold() map[string]string {
	return map[string]string{
		"min.cleanable.dirty.ratio": "1",
		"max.compaction.lag.ms":     strconv.FormatInt(math.MaxInt64, 10),
	}
}

// isHeld reports whether a topic's configs keep the cleaner off.
func isHeld(get func(key string) string) bool {
	for k, want := range cleanerHold() {
		have, err := strconv.ParseFloat(get(k), 64)
		if w, _ := strconv.ParseFloat(want, 64); err != nil || have < w {
			return false
		}
	}
	return true
}

// topicCleaner implements Cleaner by altering the destination's topic configs.
type topicCleaner struct{ m *Manager }

func (t topicCleaner) Was(ctx context.Context, topic string) (map[string]string, error) {
	cs, err := configs(ctx, t.m.admin, topic)
	if err != nil {
		return nil, err
	}
	was := map[string]string{}
	for k := range cleanerHold() {
		if e := cs[topic][k]; e.Dynamic {
			was[k] = e.Value
		} else {
			was[k] = ""
		}
	}
	if isHeld(func(k string) string { return was[k] }) {
		for _, r := range t.m.held(topic) {
			return r.Cleaner, nil
		}
	}
	return was, nil
}

func (t topicCleaner) Hold(ctx context.Context, topic string) error {
	if err := t.alter(ctx, topic, cleanerHold()); err != nil {
		return err
	}
	ts, err := t.m.admin.ListTopics(ctx, topic)
	if err != nil {
		return fmt.Errorf("look up topic %s on the destination: %w", topic, err)
	}
	have := map[int32]bool{}
	for _, p := range ts[topic].Partitions {
		for _, b := range p.Replicas {
			have[b] = true
		}
		for _, b := range p.OfflineReplicas {
			delete(have, b) // it reads its configs before its log when it is back
		}
	}
	for b := range have {
		held, err := t.heldAt(ctx, b, topic)
		if err != nil {
			return err
		}
		if !held {
			return fmt.Errorf("broker %d has not yet applied %v to topic %s", b, cleanerHold(), topic)
		}
	}
	return nil
}

func (t topicCleaner) heldAt(ctx context.Context, broker int32, topic string) (bool, error) {
	q := kmsg.NewPtrDescribeConfigsRequest()
	r := kmsg.NewDescribeConfigsRequestResource()
	r.ResourceType, r.ResourceName, r.ConfigNames = kmsg.ConfigResourceTypeTopic, topic, sortedKeys(cleanerHold())
	q.Resources = append(q.Resources, r)
	resp, err := q.RequestWith(ctx, t.m.client.Broker(int(broker)))
	if err != nil {
		return false, fmt.Errorf("describe configs of topic %s at broker %d: %w", topic, broker, err)
	}
	have := map[string]string{}
	for _, r := range resp.Resources {
		if err := kerr.ErrorForCode(r.ErrorCode); err != nil {
			return false, fmt.Errorf("describe configs of topic %s (needs DescribeConfigs on it): %w", topic, err)
		}
		for _, c := range r.Configs {
			if c.Value != nil {
				have[c.Name] = *c.Value
			}
		}
	}
	return isHeld(func(k string) string { return have[k] }), nil
}

func (t topicCleaner) Release(ctx context.Context, topic string, partition int32, was map[string]string) (bool, error) {
	for _, r := range t.m.held(topic) {
		if r.Partition != partition && r.Shadow != nil {
			return false, nil
		}
	}
	return true, t.alter(ctx, topic, was)
}

// held returns the records of those partitions of a topic that have suspended compaction.
func (m *Manager) held(topic string) (rs []*ledger.Record) {
	m.opts.View.EachOf(topic, func(e *ledger.Partition) {
		if e.Record != nil && e.Record.Cleaner != nil {
			rs = append(rs, e.Record)
		}
	})
	return rs
}

// alter sets configs of a topic, and deletes those whose value is "".
func (t topicCleaner) alter(ctx context.Context, topic string, to map[string]string) error {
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
			errs = append(errs, fmt.Errorf("the destination refuses %v for topic %s (needs AlterConfigs on it): %w (%s)", to, topic, r.Err, r.ErrMessage))
		}
	}
	return errors.Join(errs...)
}

// holdAgain is how often a hold is renewed. An operator, or a sync of another
// instance that was already under way, may have undone it.
const holdAgain = 5 * time.Second

// holdCleaner suspends compaction, after storing the previous configs in the
// ledger.
func (p *Partition) holdCleaner(ctx context.Context) error {
	if p.rec.Cleaner == nil {
		was, err := p.eng.Cleaner.Was(ctx, p.topic)
		if err != nil {
			return err
		}
		if was != nil {
			if err := p.put(ctx, func(r *ledger.Record) { r.Cleaner = was }); err != nil {
				return err
			}
		}
	}
	if err := p.eng.Cleaner.Hold(ctx, p.topic); err != nil {
		return err
	}
	p.mu.Lock()
	p.heldAt = time.Now()
	p.mu.Unlock()
	return nil
}

// holdDue reports whether the hold must be renewed. The caller holds mu.
func (p *pipeline) holdDue() bool { return p.shadowing() && time.Since(p.heldAt) >= holdAgain }

// releasable reports whether compaction may resume, which is once the switch to
// the shadow log has been read back from the ledger. The caller holds mu.
func (p *Partition) releasable() bool {
	return p.rec != nil && p.rec.Cleaner != nil && p.rec.Shadow == nil
}

// releaseCleaner puts the topic's configs back.
func (p *Partition) releaseCleaner(ctx context.Context) error {
	done, err := p.eng.Cleaner.Release(ctx, p.topic, p.partition, p.rec.Cleaner)
	switch {
	case err != nil:
		return fmt.Errorf("resume compaction of the topic: %w", err)
	case !done:
		p.rest(ctx, time.Second)
		return nil
	}
	return p.put(ctx, func(r *ledger.Record) { r.Cleaner = nil })
}
