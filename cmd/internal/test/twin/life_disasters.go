package twin

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// lose reads the verdict, loses the site in use right afterwards, and fails over. The way back needs an operator, so the life ends.
func (l *life) lose(ctx context.Context, _ plot.Step) error {
	l.ended = true
	if err := l.dawn(ctx); err != nil {
		return err
	}
	if err := l.followRemovals(ctx); err != nil {
		return err
	}
	v, err := l.verdict(ctx, l.copy)
	if err != nil {
		return err
	}
	l.Logf("the verdict says: %s", v.Text)
	l.used.cluster.Down()
	if err := l.crash(l.used); err != nil {
		return err
	}
	var safeUntil time.Time
	if v.LossSeconds >= 0 {
		safeUntil = v.Ago(v.LossSeconds)
	}
	return l.failOver(ctx, "after a lost site", " --lost", safeUntil)
}

// wipe lets the cluster in use come back empty, and nobody acts for more than a week. The copy must still have everything then.
func (l *life) wipe(ctx context.Context, s plot.Step) error {
	if err := l.look(ctx, s); err != nil {
		return err
	}
	l.ended = true
	l.used.cluster.Wipe()
	l.used.cluster.Up()
	if err := l.checkNotReadyFor(ctx, afterDirect); err != nil {
		return err
	}
	if err := l.jump(ctx, overAWeek); err != nil {
		return err
	}
	// The fronts stay shut, so the instances don't get ready.
	if err := l.launch(l.both()...); err != nil {
		return err
	}
	if err := l.checkNotReadyFor(ctx, afterDirect); err != nil {
		return err
	}
	return l.failOver(ctx, "after a wiped source", " --lost", time.Now())
}

func (l *life) checkNotReadyFor(ctx context.Context, d time.Duration) error {
	time.Sleep(d)
	v, err := l.verdict(ctx, l.copy)
	l.Logf("the verdict says: %s", v.Text)
	if err == nil && v.State == "ready" {
		return plot.Faultf("the verdict is ready although the source is empty", "%s", describe(l.copy, v))
	}
	return err
}

// failOver moves the clients to the copy. They must find there what was acknowledged before safeUntil, and all that the last look has seen.
func (l *life) failOver(ctx context.Context, when, flags string, safeUntil time.Time) error {
	if _, err := l.trySwitch(ctx, flags); err != nil {
		return err
	}
	if err := l.admit(ctx, l.used); err != nil {
		return err
	}
	got, err := l.front.takeSnapshot(ctx)
	if err != nil {
		return plot.Faultf(when+": the front can't be read", "the front does not show %v", err)
	}
	want, err := l.snapshotPlain(ctx)
	if err != nil {
		return err
	}
	c := l.newComparison(got, want)
	for _, name := range union(got.topics, want.topics) {
		l.compareAfterLoss(c, name, safeUntil)
	}
	for k, offset := range want.offsets {
		was, had := l.settled.offsets[k]
		unchanged := had && was == offset && !l.committedSinceLook[k.group] && l.settled.topics[k.topic].id == want.topics[k.topic].id
		p := got.partition(k.topic, k.partition)
		at, has := got.offsets[k]
		switch {
		case !unchanged:
		case !has:
			c.addDifference("an offset is missing", "%v has no offset instead of %d", k, offset)
		case p.hasRecords(at, offset) || p.hasRecords(offset, at):
			c.addDifference("a group has moved", "%v is at %d instead of %d", k, at, offset)
		}
	}
	if err := c.fault(when); err != nil {
		return err
	}
	return l.checkWritable(ctx, when, got)
}

func (l *life) compareAfterLoss(c *comparison, topic string, safeUntil time.Time) {
	want, exists := c.want.topics[topic]
	if !exists {
		if !l.deletedSinceLook(topic) && !l.deletedUnnoticed(topic) {
			c.addDifference("a deleted topic exists", "topic %s exists, but was deleted", topic)
		}
		return
	}
	for i, p := range want.partitions {
		got := c.got.partition(topic, int32(i)).records
		from := max(p.start, l.removableBelow[partitionID{want.id, int32(i)}])
		for _, r := range p.records {
			label, _, _ := strings.Cut(string(r.Value), ".")
			safe := l.acknowledged[label].Before(safeUntil) || l.acknowledged[label].Before(l.lookedAt)
			if safe && r.Offset >= from && !slices.ContainsFunc(got, func(g oracle.Rec) bool { return c.sameRecord(g, r) }) {
				c.addDifference("more is lost than the verdict says", "%s-%d has lost %v", topic, i, r)
			}
		}
		if l.deletedSinceLook(topic) {
			continue // The copy may still be that of the earlier topic.
		}
		for _, g := range got {
			if g.Offset >= p.start && !slices.ContainsFunc(p.records, func(r oracle.Rec) bool { return c.sameRecord(g, r) }) {
				c.addDifference("records are invented", "%s-%d has %v", topic, i, g)
			}
		}
	}
}
