package twin

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
)

const (
	// undoFor is the value of topics.undo_for that `lockstep init --standby` writes.
	undoFor = 7 * day
	// overAWeek is longer than anything that Lockstep keeps for a while.
	overAWeek = undoFor + day
)

// deletedTopic is a topic that a step has deleted, with the records that must stay recoverable.
type deletedTopic struct {
	name   string
	at     time.Time
	direct bool // no front has seen the deletion
	// expiries holds the value of each record that the copy had, with the time at which the record's retention ends.
	expiries map[string]time.Time
}

func (l *life) deleteTopic(ctx context.Context, s plot.Step) error {
	v, err := l.snapshotPlain(ctx, s.Args[0])
	if err != nil {
		return err
	}
	t, exists := v.topics[s.Args[0]]
	if !exists {
		return l.skip(s, "the topic doesn't exist")
	}
	if isDirect(s) && l.isDisaster() {
		l.Count(plot.Events, "a deletion goes through a front, so as not to be a disaster", 1)
		s.Verb = "delete"
	}
	d := deletedTopic{name: s.Args[0], at: time.Now(), direct: isDirect(s), expiries: map[string]time.Time{}}
	copied := storedValues(l.copy, d.name)
	for i, p := range t.partitions {
		for _, r := range p.records {
			label, _, _ := strings.Cut(string(r.Value), ".")
			visible := l.interruptedAt.Before(l.lookedAt) || l.acknowledged[label].Before(l.lookedAt)
			if copied[string(r.Value)] && visible && r.Offset >= l.removableBelow[partitionID{t.id, int32(i)}] {
				d.expiries[string(r.Value)] = time.UnixMilli(r.Timestamp).Add(l.shortestRetention[t.id])
			}
		}
	}
	l.deleted = append(l.deleted, d)
	return l.doOnBoth(ctx, s, deleteTopic(d.name))
}

func (l *life) deletedSinceLook(topic string) bool {
	return slices.ContainsFunc(l.deleted, func(d deletedTopic) bool { return d.name == topic && !d.at.Before(l.lookedAt) })
}

// deletedUnnoticed reports whether a topic was deleted past the fronts so shortly before the last look that no refresh need have seen it.
func (l *life) deletedUnnoticed(topic string) bool {
	return slices.ContainsFunc(l.deleted, func(d deletedTopic) bool {
		return d.name == topic && d.direct && l.lookedAt.Sub(d.at) < afterDirect
	})
}

// isDisaster reports whether another deletion past the fronts would make the topics that have vanished within an hour more than half of
// those that last. Lockstep would rightly raise an alarm then. A life's hour has the deletions of weeks.
func (l *life) isDisaster() bool {
	recent := 0
	for _, d := range l.deleted {
		if d.direct && time.Since(d.at) < time.Hour+afterDirect {
			recent++
		}
	}
	return recent >= lastingItems
}

// checkRecoverable checks that the documented command exports the records of the topics that were deleted less than a week ago, but not
// before since.
func (l *life) checkRecoverable(ctx context.Context, since time.Time) error {
	wanted := map[string]string{} // the topic of each value
	for _, d := range l.deleted {
		if d.at.Before(since) || time.Since(d.at) >= undoFor {
			continue
		}
		for value, expiry := range d.expiries {
			if time.Now().Before(expiry) {
				wanted[value] = d.name
			}
		}
	}
	if len(wanted) == 0 {
		return nil
	}
	l.Count(plot.Events, "records of deleted topics are recovered", len(wanted))
	line := "lockstep diverged export --deleted"
	for _, topic := range slices.Compact(slices.Sorted(maps.Values(wanted))) {
		line += " --topic " + topic
	}
	out := l.shell(ctx, l.copy, line)
	if out.Code != 0 {
		return plot.Faultf("a deleted topic can't be recovered", "`%s` fails: %s", line, out.Stderr)
	}
	for text := range strings.Lines(out.Stdout) {
		var record struct{ Value []byte }
		if err := json.Unmarshal([]byte(text), &record); err != nil {
			return fmt.Errorf("`%s` prints %q: %w", line, text, err)
		}
		delete(wanted, string(record.Value))
	}
	if len(wanted) > 0 {
		return plot.Faultf("records of a deleted topic can't be recovered", "`%s` lacks %v", line, wanted)
	}
	return nil
}

// compareForgotten adds a difference to c if any brokers still have a record of a topic that was deleted more than a week ago. If none has,
// it forgets those topics.
func (l *life) compareForgotten(ctx context.Context, c *comparison) error {
	// The week begins when Lockstep learns of the deletion.
	isOld := func(d deletedTopic) bool { return time.Since(d.at) > undoFor+time.Hour }
	if !slices.ContainsFunc(l.deleted, isOld) {
		return nil
	}
	kept := map[string]string{} // where each value is
	for _, at := range l.both() {
		topics, err := at.topics(ctx)
		if err != nil {
			return err
		}
		for name := range topics {
			for value := range storedValues(at, name) {
				kept[value] = name + " at " + at.name
			}
		}
	}
	for _, d := range l.deleted {
		for value := range d.expiries {
			if isOld(d) && kept[value] != "" {
				c.addDifference("a deleted topic is kept for more than a week", "%s has record %s of topic %s", kept[value], value, d.name)
			}
		}
	}
	if c.kind == "" {
		l.deleted = slices.DeleteFunc(l.deleted, isOld)
	}
	return nil
}
