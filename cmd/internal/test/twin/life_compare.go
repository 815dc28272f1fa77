package twin

import (
	"context"
	"slices"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

func (l *life) newComparison(got, want snapshot) *comparison {
	return &comparison{got: got, want: want, appended: l.front.appended, excuse: func(what string) { l.Count(plot.Excuses, what, 1) }}
}

// snapshots returns what a client gets through a front, and what the plain cluster has.
func (l *life) snapshots(ctx context.Context, when string) (got, want snapshot, err error) {
	if err := l.followRemovals(ctx); err != nil {
		return got, want, err
	}
	got, err = l.front.takeSnapshot(ctx)
	if err != nil {
		return got, want, plot.Faultf(when+": the front can't be read", "the front does not show %v", err)
	}
	want, err = l.plain.takeSnapshot(ctx)
	return got, want, err
}

// checkFront checks that clients get what the plain cluster has, and can write to each partition. It returns the plain cluster's snapshot.
func (l *life) checkFront(ctx context.Context, when string) (snapshot, error) {
	got, want, err := l.snapshots(ctx, when)
	if err != nil {
		return want, err
	}
	c := l.newComparison(got, want).compareAll()
	if err := l.compareRights(ctx, c, l.front); err != nil {
		return want, err
	}
	if err := c.fault(when); err != nil {
		return want, err
	}
	return want, l.checkWritable(ctx, when, want)
}

func (l *life) checkWritable(ctx context.Context, when string, v snapshot) error {
	for name, t := range v.topics {
		for i := range t.partitions {
			if err := l.front.tryWrite(ctx, name, i); err != nil {
				return plot.Faultf(when+": nobody can write a topic", "a write to %s-%d ends with %s", name, i, outcome(err))
			}
		}
	}
	return nil
}

// compareRights adds a difference to c if a client finds other ACLs or quotas than on the plain cluster.
func (l *life) compareRights(ctx context.Context, c *comparison, at *client) error {
	if !l.Has(withACLs) {
		return nil
	}
	got, err := at.rights(ctx)
	if err != nil {
		return err
	}
	want, err := l.plain.rights(ctx)
	if err == nil && !slices.Equal(got, want) {
		c.addDifference("ACLs or quotas differ", "it has %q instead of %q", got, want)
	}
	return err
}

// storedValues returns the values of the records that a site's brokers have in a topic. They include those that clients don't get.
func storedValues(at *site, topic string) map[string]bool {
	values := map[string]bool{}
	for _, p := range at.cluster.PartitionInfos(topic) {
		for _, r := range at.cluster.Stored(topic, p.Partition) {
			values[string(r.Value)] = true
		}
	}
	return values
}

// checkCopy checks at the brokers that the copy has followed every change. Clients can read the copy only after a switch, which compares
// more strictly.
func (l *life) checkCopy(ctx context.Context) error {
	want, err := l.snapshotPlain(ctx)
	if err != nil {
		return err
	}
	brokers := &client{address: l.copy.cluster.Addr(0)}
	defer brokers.close()
	got, err := brokers.takeSnapshotWithout(ctx, snapshotFilter{records: func(string) bool { return true }})
	if err != nil {
		return plot.Faultf("the copy can't be read", "its brokers don't show %v", err)
	}
	c := l.newComparison(got, want)
	for name := range want.topics {
		l.compareCopy(c, name)
	}
	for _, k := range offsetKeys(got, want) {
		_, has := got.offsets[k]
		_, should := want.offsets[k]
		switch {
		case should && !has:
			c.addDifference("an offset is missing", "%v has no offset", k)
		case has && !should && want.has(k.topic, k.partition):
			c.addDifference("a deleted offset exists", "%v has an offset", k)
		}
	}
	if err := l.compareRights(ctx, c, brokers); err != nil {
		return err
	}
	if err := l.compareForgotten(ctx, c); err != nil {
		return err
	}
	if err := c.fault("a ready copy"); err != nil {
		return err
	}
	return l.checkRecoverable(ctx, l.lookedAt)
}

func (l *life) compareCopy(c *comparison, topic string) {
	got, want := c.got.topics[topic], c.want.topics[topic]
	if len(got.partitions) != len(want.partitions) {
		c.addDifference("partitions differ", "topic %s has %d partitions instead of %d", topic, len(got.partitions), len(want.partitions))
		return
	}
	for _, key := range []string{"retention.ms", "cleanup.policy", "segment.ms"} {
		if got.configs[key].value != want.configs[key].value {
			c.addDifference("configs differ", "topic %s has %s=%v instead of %v", topic, key, got.configs[key], want.configs[key])
		}
	}
	stored := storedValues(l.copy, topic)
	for i, p := range want.partitions {
		for _, r := range p.records {
			if r.Offset >= l.removableBelow[partitionID{want.id, int32(i)}] && !stored[string(r.Value)] {
				c.addDifference("records are missing", "%s-%d lacks %v", topic, i, r)
			}
		}
	}
}
