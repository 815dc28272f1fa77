package twin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/operator"
	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// lose gets a verdict, disconnects the old cluster right afterwards, and switches without the old cluster. If any data is lost, the history
// ends after this step.
func (r *run) lose(ctx context.Context, s plot.Step) error {
	if r.onNew {
		return r.skip(s)
	}
	if r.Has(sites) && r.processes[first].child == nil {
		r.toOld.resume() // A front can't open before it has read the ledger of the cluster that it passes clients to.
	}
	if err := r.up(ctx); err != nil {
		return err
	}
	v, err := r.processes[first].verdict(ctx)
	if err != nil {
		return err
	}
	r.Logf("the verdict says: %s", v.Text)
	r.toOld.disconnect()
	if err := r.processes[peer].kill(); err != nil {
		return err
	}
	var rep operator.SwitchReport
	lost := " --source-lost"
	if r.Has(sites) {
		lost = " --lost"
	}
	if err := poll(ctx, func() error {
		rep = r.trySwitch(ctx, r.switchLine()+lost)
		if rep.Outcome != "switched" {
			return plot.Faultf("a lost source can't be left", "%s", rep.Why)
		}
		return nil
	}); err != nil {
		return err
	}
	const when = "after a lost source"
	unseen, unrepaired := maps.Clone(r.unseen), r.unrepaired
	for topic := range r.failedOver {
		unseen[topic] = topicChange{} // The topic was failed over, so its copy is no longer updated.
	}
	for _, w := range r.waves {
		if !w.onNew {
			r.wave = w
			r.markMoved()
		}
		clear(w.lastSeen) // The wave's client may have seen offsets that are now lost.
	}
	got, err := r.snapshotFront(ctx, when)
	if err != nil {
		return err
	}
	c := r.compare(got)
	r.checkRecordsAfterLoss(c, unseen, v, rep)
	if v.State == "ready" && len(v.Troubles) == 0 && !unrepaired {
		r.checkGroupsAfterLoss(c, unseen, v)
	} else {
		r.excuse("groups are not judged after a loss, because all was not well before it")
	}
	if err := c.fault(when); err != nil {
		return err
	}
	for topic := range unseen {
		// The front may have a deleted topic whose contents equal those of the new topic with the same name.
		if got.has(topic, 0) && !r.isCurrent(got, topic) {
			r.endReason = "a lost source has left an earlier topic of some name"
		}
	}
	if c.compareAll().kind != "" {
		r.endReason = "a lost source has taken changes with it"
	}
	if r.endReason != "" {
		return r.checkWritesAfterLoss(ctx, got)
	}
	return errors.Join(r.checkSame(ctx, when), r.checkAllWritable(ctx, when))
}

// snapshotsSince returns the plain cluster's last snapshot from before the time t, and all later snapshots.
func (r *run) snapshotsSince(t time.Time) []timedSnapshot {
	i := slices.IndexFunc(r.snapshots, func(m timedSnapshot) bool { return !m.takenAt.Before(t) })
	if i < 0 {
		i = len(r.snapshots)
	}
	return r.snapshots[max(i-1, 0):]
}

// mustBeMirrored reports whether Lockstep must have noticed a partition by now, and so must be mirroring it.
func mustBeMirrored(unseen map[string]topicChange, topic string, partition int32) bool {
	c, ok := unseen[topic]
	return !ok || int(partition) < c.intact
}

// warnsOfUncopied reports whether a switch's report warns that a topic's records of any age may be missing. The report's bound on the loss
// then doesn't apply to the topic.
func warnsOfUncopied(rep operator.SwitchReport, topic string) bool {
	uncopied := regexp.MustCompile(`of any age may be missing[^:]*: (topic [^.]*\b` + topic +
		`\b|\d+ topics, such as)|For partition [^.]*\b` + topic + `-`)
	return uncopied.MatchString(rep.Data)
}

// checkLostRecord checks that a lost record was acknowledged after the times in bounds. Up to those times, the verdict and the switch's
// report have declared the copy complete.
func (r *run) checkLostRecord(
	c *comparison,
	bounds map[string]time.Time,
	topic string,
	partition int32,
	lost oracle.Rec,
	v operator.Verdict,
	rep operator.SwitchReport,
) {
	for who, until := range bounds {
		then := r.snapshotsSince(until)[0]
		switch {
		case then.topics[topic].id != c.want.topics[topic].id, lost.Offset >= then.partition(topic, partition).end:
		case who == "the report" && warnsOfUncopied(rep, topic):
			r.excuse("a report names a topic that nothing has copied")
		default:
			c.addDifference("more is lost than "+who+" says",
				"%s-%d has lost %v, which was acknowledged %v before the time that %s gives\n%s\n%s",
				topic, partition, lost, until.Sub(then.takenAt), who, v.Text, rep.Data)
		}
	}
}

// checkRecordsAfterLoss checks that the front has a prefix of each of the plain cluster's logs. The prefix must include all records that
// the verdict and the switch's report have declared safe.
func (r *run) checkRecordsAfterLoss(c *comparison, unseen map[string]topicChange, v operator.Verdict, rep operator.SwitchReport) {
	bounds := map[string]time.Time{}
	if v.LossSeconds >= 0 {
		bounds["the verdict"] = v.Ago(v.LossSeconds)
	}
	if m := regexp.MustCompile(`acknowledged after (.* UTC) may be missing`).FindStringSubmatch(rep.Data); m != nil {
		bounds["the report"], _ = time.Parse("2006-01-02 15:04:05.000 MST", m[1])
	} else if !strings.Contains(rep.Data, "not known") {
		bounds["the report"] = time.Now()
	}
	for name, t := range c.want.topics {
		for i, want := range t.partitions {
			covered := mustBeMirrored(unseen, name, int32(i))
			if !covered && !r.isCurrent(c.got, name) {
				if len(want.records) > 0 {
					r.checkLostRecord(c, bounds, name, int32(i), want.records[0], v, rep)
				}
				continue
			}
			where := fmt.Sprintf("%s-%d", name, i)
			got := slices.DeleteFunc(slices.Clone(c.got.partition(name, int32(i)).records), func(r oracle.Rec) bool {
				return r.Offset < want.start
			})
			kept := min(len(got), len(want.records))
			c.compareRecords(where, got, want.records[:kept])
			if kept == len(want.records) {
				for who, until := range bounds {
					then, end := r.snapshotsSince(until)[0], c.got.partition(name, int32(i)).end
					if was := then.partition(name, int32(i)).end; covered && then.topics[name].id == t.id && end < was {
						c.addDifference("an offset goes back although nothing is lost",
							"%s ends at %d, and ended at %d before the time that %s gives\n%s\n%s",
							where, end, was, who, v.Text, rep.Data)
					}
				}
				continue
			}
			r.checkLostRecord(c, bounds, name, int32(i), want.records[kept], v, rep)
		}
	}
}

// checkGroupsAfterLoss checks that each group has an offset that it had at some time within the verdict's bound on the groups.
func (r *run) checkGroupsAfterLoss(c *comparison, unseen map[string]topicChange, v operator.Verdict) {
	snapshots := r.snapshotsSince(v.Ago(v.GroupsBackSeconds))
	for _, k := range offsetKeys(c.got, c.want) {
		got, has := c.got.offsets[k]
		p := c.got.partition(k.topic, k.partition)
		if mustBeMirrored(unseen, k.topic, k.partition) && !slices.ContainsFunc(snapshots, func(m timedSnapshot) bool {
			was, had := m.offsets[k]
			// The copy's end offset excludes the last transaction markers, and until the failover a copied offset stays below these
			// markers.
			next := slices.IndexFunc(p.records, func(r oracle.Rec) bool { return r.Offset >= got })
			highest := max(was, p.start)
			// If a share group's start offset lies in a hole, Lockstep reports the next record's offset.
			if isShare(k.group) && got <= p.end && !p.hasRecords(highest, got) {
				highest = max(highest, got)
			}
			switch {
			case had != has:
				return false // The group has an offset now and had none in that snapshot, or the reverse.
			case !had:
				return true // The group had no offset in that snapshot either.
			case got > highest:
				return false // The group's offset is higher than in that snapshot, so the group could skip records.
			}
			// The offset may be lower than it was, as long as the group would read no record again.
			return next < 0 || p.records[next].Offset >= was
		}) {
			c.addDifference("a group is outside the verdict", "%v is at %d (has an offset: %t), and should be at %d\n%s",
				k, got, has, c.want.offsets[k], v.Text)
		}
	}
}

// checkWritesAfterLoss checks that each partition accepts a write, and appends the record at the end offset that v shows.
func (r *run) checkWritesAfterLoss(ctx context.Context, v snapshot) error {
	for _, w := range r.waves {
		// Use a new producer, because the old producer's last sequence numbers were lost.
		w.front.producer, w.front.retryUnknownTopic = nil, true
	}
	for name, t := range v.topics {
		for i, p := range t.partitions {
			recs := r.newBatchSpec(name, i, 1)
			recs.offset = p.end
			if err := write(recs)(ctx, r.ofTopic(name).front); err != nil {
				return plot.Faultf("after a lost source: a partition takes no writes",
					"a write to %s-%d ends with %s", name, i, outcome(err))
			}
		}
	}
	return nil
}
