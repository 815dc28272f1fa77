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
	var a act
	topic, intact := s.Args[0], 0
	before := r.now().topics[topic]
	switch strings.TrimPrefix(s.Verb, "direct-") {
	case "config":
		if refused, err := r.refusesCompaction(ctx, s); refused || err != nil {
			return err
		}
		return r.twice(ctx, s, setConfig(topic, s.Args[1]))
	case "create":
		a = createTopic(topic, s.Number(1))
	case "grow":
		a, intact = growTopic(topic), len(before.partitions)
	default:
		a, r.gone[topic] = deleteTopic(topic), true
	}
	err := r.twice(ctx, s, a)
	if len(r.now().topics[topic].partitions) != len(before.partitions) {
		r.changed(topic, intact)
		if !r.now().has(topic, 0) {
			delete(r.late, topic)
			delete(r.hid, topic)
			r.deletedAt[topic] = time.Now()
		}
		if !r.now().has(topic, 0) && r.copyMayStay(s) {
			r.deleted[topic] = true
		}
	}
	if err != nil || strings.HasPrefix(s.Verb, "direct-") {
		return err
	}
	return r.allWritable(ctx, "after "+s.Verb)
}

// copyMayStay reports whether the copy of a topic may stay, although a step has deleted the topic.
func (r *run) copyMayStay(s plot.Step) bool {
	switch {
	case !r.Has(follow):
		return true // This history doesn't set topics.delete_after.
	case strings.HasPrefix(s.Verb, "direct-"):
		return true // The step went straight to the brokers, so no front has seen that the deletion was meant.
	}
	return r.front.address == r.Old // While Lockstep is down, clients use the brokers, so no front has seen the deletion either.
}

// refusesCompaction reports whether the front has refused to compact a topic that has hidden records. The front goes by
// the ledger, so it still refuses when a trim has removed them.
func (r *run) refusesCompaction(ctx context.Context, s plot.Step) (bool, error) {
	if !r.switched || s.Verb != "config" || r.actor(s).onNew != r.onNew || !strings.Contains(s.Args[1], "compact") {
		return false, nil
	}
	if hides, err := r.hidesRecords(ctx, s.Args[0]); !hides && !r.hid[s.Args[0]] {
		return false, err
	}
	if err := r.reach(ctx); err != nil {
		return false, err
	}
	if err := setConfig(s.Args[0], s.Args[1])(ctx, r.front); !errors.Is(err, kerr.PolicyViolation) {
		return false, nil
	}
	r.Logf("the front refuses it")
	r.excuse("a topic with hidden records can't become compacted")
	return true, r.same(ctx, "after a refused config")
}

// hidesRecords reports whether the brokers behind the front have a step's record twice, or one that clients never saw.
// The records that Lockstep makes up don't count, because each topic gets those at a switch.
func (r *run) hidesRecords(ctx context.Context, topic string) (bool, error) {
	v, err := r.lookAtBrokers(ctx, r.onNew)
	if err != nil {
		return false, err
	}
	shown := map[string]bool{}
	for _, m := range r.past {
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

// labelPrefix begins the value of each record that a step writes.
const labelPrefix = "step"

func (r *run) records(topic string, partition, n int) records {
	return records{
		topic: topic, partition: int32(partition), n: max(n, 1), label: fmt.Sprint(labelPrefix, r.step),
		time: r.began.UnixMilli() - 60_000 + 100*int64(r.step), offset: r.now().partition(topic, int32(partition)).end,
	}
}

func (r *run) write(ctx context.Context, s plot.Step) error {
	recs := r.records(s.Args[0], s.Number(1), s.Number(2))
	if s.Verb == "write" {
		return r.twice(ctx, s, write(recs))
	}
	return r.twice(ctx, s, transact(recs, s.Verb == "transact"))
}

// within returns the offset n places after a partition's start, or its end.
func (r *run) within(topic string, partition, n int) int64 {
	p := r.now().partition(topic, int32(partition))
	return min(p.start+int64(n), p.end)
}

func (r *run) trim(ctx context.Context, s plot.Step) error {
	if r.switched {
		hides, err := r.hidesRecords(ctx, s.Args[0])
		if err != nil {
			return err
		}
		r.hid[s.Args[0]] = r.hid[s.Args[0]] || hides
	}
	return r.twice(ctx, s, deleteRecords(s.Args[0], int32(s.Number(1)), r.within(s.Args[0], s.Number(1), s.Number(2))))
}

func keyOf(s plot.Step) groupKey {
	return groupKey{groupName(s.Args[0]), s.Args[1], int32(s.Number(2))}
}

func (r *run) commit(ctx context.Context, s plot.Step) error {
	asConsumer := s.Verb == "commit" && r.actor(s) == r.wave && r.mayRead(r.wave, s.Args[1])
	return r.twice(ctx, s, commitOffset(keyOf(s), r.within(s.Args[1], s.Number(2), s.Number(3)), asConsumer))
}

func (r *run) deleteGroup(ctx context.Context, s plot.Step) error {
	group := groupName(s.Args[0])
	a := deleteGroup(group)
	if s.Verb == "delete-offset" {
		a = deleteOffset(keyOf(s))
	}
	if r.now().hasGroup(group) {
		return r.twice(ctx, s, a)
	}
	// A group without offsets may or may not exist.
	return r.twice(ctx, s, func(ctx context.Context, c *client) error {
		c.insist = false
		if err := a(ctx, c); !errors.Is(err, kerr.GroupIDNotFound) && !unknown(err) {
			return err
		}
		return nil
	})
}
