package twin

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

func (r *run) administer(ctx context.Context, s plot.Step) error {
	var a action
	topic, intact := s.Args[0], 0
	before := r.expected().topics[topic]
	switch strings.TrimPrefix(s.Verb, "direct-") {
	case "config":
		if refused, err := r.refusesCompaction(ctx, s); refused || err != nil {
			return err
		}
		return r.doOnBoth(ctx, s, setConfig(topic, s.Args[1]))
	case "create":
		a = createTopic(topic, s.Number(1))
	case "grow":
		a, intact = growTopic(topic), len(before.partitions)
	default:
		a, r.deleteTried[topic] = deleteTopic(topic), true
	}
	err := r.doOnBoth(ctx, s, a)
	if len(r.expected().topics[topic].partitions) != len(before.partitions) {
		r.markChanged(topic, intact)
		if !r.expected().has(topic, 0) {
			delete(r.divergedValues, topic)
			delete(r.hadHidden, topic)
			r.deletedAt[topic] = time.Now()
		}
		if !r.expected().has(topic, 0) && r.copyMayStay(s) {
			r.deleted[topic] = true
		}
	}
	if err != nil || strings.HasPrefix(s.Verb, "direct-") {
		return err
	}
	return r.checkAllWritable(ctx, "after "+s.Verb)
}

// copyMayStay reports whether the copy of a topic may stay, although a step has deleted the topic.
func (r *run) copyMayStay(s plot.Step) bool {
	switch {
	case !r.Has(follow):
		return true // This history doesn't set topics.delete_after.
	case strings.HasPrefix(s.Verb, "direct-"):
		// The step went straight to the brokers, so no front has seen the request, and Lockstep can't tell that the deletion was intended.
		return true
	}
	return r.front.address == r.Old // While Lockstep is down, clients use the brokers, so no front has seen the deletion either.
}

// refusesCompaction reports whether the front has refused to turn compaction on for a topic that has hidden records. The front decides by
// the ledger, so it still refuses after a "trim" step has deleted the hidden records.
func (r *run) refusesCompaction(ctx context.Context, s plot.Step) (bool, error) {
	if !r.switched || s.Verb != "config" || r.actor(s).onNew != r.onNew || !strings.Contains(s.Args[1], "compact") {
		return false, nil
	}
	if hides, err := r.hidesRecords(ctx, s.Args[0]); !hides && !r.hadHidden[s.Args[0]] {
		return false, err
	}
	if err := r.pickAddress(ctx); err != nil {
		return false, err
	}
	if err := setConfig(s.Args[0], s.Args[1])(ctx, r.front); !errors.Is(err, kerr.PolicyViolation) {
		return false, nil
	}
	r.Logf("the front refuses it")
	r.excuse("a topic with hidden records can't become compacted")
	return true, r.checkSame(ctx, "after a refused config")
}

// hidesRecords reports whether the brokers behind the front have hidden records: a duplicate of a step's record, or a step's record that
// clients never saw. Records that Lockstep itself creates are ignored, because each topic gets such records at a switch.
func (r *run) hidesRecords(ctx context.Context, topic string) (bool, error) {
	v, err := r.snapshotBrokers(ctx, r.onNew)
	if err != nil {
		return false, err
	}
	shown := map[string]bool{}
	for _, m := range r.snapshots {
		for _, value := range m.values(topic) {
			shown[value] = true
		}
	}
	for _, value := range v.values(topic) {
		if strings.HasPrefix(value, labelPrefix) && !shown[value] {
			return true, nil
		}
		delete(shown, value)
	}
	return false, nil
}

// labelPrefix is the prefix of the value of each record that a step writes.
const labelPrefix = "step"

func (r *run) newBatchSpec(topic string, partition, n int) batchSpec {
	return batchSpec{
		topic: topic, partition: int32(partition), n: max(n, 1), label: fmt.Sprint(labelPrefix, r.step),
		time: r.began.UnixMilli() - 60_000 + 100*int64(r.step), offset: r.expected().partition(topic, int32(partition)).end,
	}
}

func (r *run) write(ctx context.Context, s plot.Step) error {
	recs := r.newBatchSpec(s.Args[0], s.Number(1), s.Number(2))
	if s.Verb == "write" {
		return r.doOnBoth(ctx, s, write(recs))
	}
	return r.doOnBoth(ctx, s, transact(recs, s.Verb == "transact"))
}

// offsetAfterStart returns a partition's log start offset plus n, but at most its end offset.
func (r *run) offsetAfterStart(topic string, partition, n int) int64 {
	p := r.expected().partition(topic, int32(partition))
	return min(p.start+int64(n), p.end)
}

func (r *run) trim(ctx context.Context, s plot.Step) error {
	if r.switched {
		hides, err := r.hidesRecords(ctx, s.Args[0])
		if err != nil {
			return err
		}
		r.hadHidden[s.Args[0]] = r.hadHidden[s.Args[0]] || hides
	}
	return r.doOnBoth(ctx, s, deleteRecords(s.Args[0], int32(s.Number(1)), r.offsetAfterStart(s.Args[0], s.Number(1), s.Number(2))))
}

func keyOf(s plot.Step) offsetKey {
	return offsetKey{groupName(s.Args[0]), s.Args[1], int32(s.Number(2))}
}

func (r *run) commit(ctx context.Context, s plot.Step) error {
	asConsumer := s.Verb == "commit" && r.actor(s) == r.wave && r.mayRead(r.wave, s.Args[1])
	return r.doOnBoth(ctx, s, commitOffset(keyOf(s), r.offsetAfterStart(s.Args[1], s.Number(2), s.Number(3)), asConsumer))
}

func (r *run) deleteGroup(ctx context.Context, s plot.Step) error {
	group := groupName(s.Args[0])
	a := deleteGroup(group)
	if s.Verb == "delete-offset" {
		a = deleteOffset(keyOf(s))
	}
	if r.expected().hasGroup(group) {
		return r.doOnBoth(ctx, s, a)
	}
	// A group without offsets may or may not exist.
	return r.doOnBoth(ctx, s, func(ctx context.Context, c *client) error {
		c.retryUnknownTopic = false
		if err := a(ctx, c); !errors.Is(err, kerr.GroupIDNotFound) && !isUnknownTopic(err) {
			return err
		}
		return nil
	})
}
