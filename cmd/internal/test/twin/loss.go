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

	"github.com/lockstep-kafka/lockstep/cmd/internal/test/plot"
	"github.com/lockstep-kafka/lockstep/internal/test/testkafka/oracle"
)

// lose takes the old cluster away right after a verdict, and fails over. If that loses anything, the history ends.
func (r *run) lose(ctx context.Context, s plot.Step) error {
	if r.onNew {
		return r.idle(s)
	}
	if r.Has(sites) && r.processes[first].child == nil {
		r.toOld.flow() // a front can't open before it has read the ledger of the cluster that it shows
	}
	if err := r.up(ctx); err != nil {
		return err
	}
	v, err := r.processes[first].verdict(ctx)
	if err != nil {
		return err
	}
	r.Logf("the verdict says: %s", v.Text)
	r.toOld.cut()
	if err := r.processes[peer].kill(); err != nil {
		return err
	}
	var rep report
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
	unseen, strayed := maps.Clone(r.unseen), r.strayed
	for topic := range r.stopped {
		unseen[topic] = change{} // its copy has ended
	}
	for _, w := range r.waves {
		if !w.onNew {
			r.wave = w
			r.moved()
		}
		clear(w.told) // its client may have seen what is lost
	}
	got, err := r.lookAtFront(ctx, when)
	if err != nil {
		return err
	}
	c := r.compare(got)
	r.judgeRecords(c, unseen, v, rep)
	if v.State == "ready" && len(v.Troubles) == 0 && !strayed {
		r.judgeGroups(c, unseen, v)
	} else {
		r.excuse("groups are not judged after a loss, because all was not well before it")
	}
	if err := c.fault(when); err != nil {
		return err
	}
	for topic := range unseen {
		// A topic that was made again can look the same, and still be the old one.
		if got.has(topic, 0) && !r.isCurrent(got, topic) {
			r.over = "a lost source has left an earlier topic of some name"
		}
	}
	if c.all().kind != "" {
		r.over = "a lost source has taken changes with it"
	}
	if r.over != "" {
		return r.takesWrites(ctx, got)
	}
	return errors.Join(r.same(ctx, when), r.allWritable(ctx, when))
}

// since returns the plain cluster as it certainly was at a time, and all that it was afterwards.
func (r *run) since(t time.Time) []moment {
	i := slices.IndexFunc(r.past, func(m moment) bool { return !m.since.Before(t) })
	if i < 0 {
		i = len(r.past)
	}
	return r.past[max(i-1, 0):]
}

func (v verdict) ago(seconds float64) time.Time {
	return v.At.Add(-time.Duration(seconds * float64(time.Second)))
}

// covers reports whether the mirror must have seen a partition, and copies it.
func covers(unseen map[string]change, topic string, partition int32) bool {
	c, ok := unseen[topic]
	return !ok || int(partition) < c.intact
}

// namesUncopied reports whether a report says that its time doesn't hold for a topic.
func (rep report) namesUncopied(topic string) bool {
	uncopied := regexp.MustCompile(`of any age may be missing[^:]*: (topic [^.]*\b` + topic +
		`\b|\d+ topics, such as)|For partition [^.]*\b` + topic + `-`)
	return uncopied.MatchString(rep.Data)
}

// judgeLost checks that neither verdict nor report has promised a record that a partition lacks.
func (r *run) judgeLost(
	c *comparison,
	promises map[string]time.Time,
	topic string,
	partition int32,
	lost oracle.Rec,
	v verdict,
	rep report,
) {
	for who, until := range promises {
		then := r.since(until)[0]
		switch {
		case then.topics[topic].id != c.want.topics[topic].id, lost.Offset >= then.partition(topic, partition).end:
		case who == "the report" && rep.namesUncopied(topic):
			r.excuse("a report names a topic that nothing has copied")
		default:
			c.differ("more is lost than "+who+" says", "%s-%d has lost %v, which was acknowledged %v before the time that %s gives\n%s\n%s",
				topic, partition, lost, until.Sub(then.since), who, v.Text, rep.Data)
		}
	}
}

// judgeRecords checks that the front has a prefix of each log, which is as long as verdict and report promise.
func (r *run) judgeRecords(c *comparison, unseen map[string]change, v verdict, rep report) {
	promises := map[string]time.Time{}
	if v.LossSeconds >= 0 {
		promises["the verdict"] = v.ago(v.LossSeconds)
	}
	if m := regexp.MustCompile(`acknowledged after (.* UTC) may be missing`).FindStringSubmatch(rep.Data); m != nil {
		promises["the report"], _ = time.Parse("2006-01-02 15:04:05.000 MST", m[1])
	} else if !strings.Contains(rep.Data, "not known") {
		promises["the report"] = time.Now()
	}
	for name, t := range c.want.topics {
		for i, want := range t.partitions {
			covered := covers(unseen, name, int32(i))
			if !covered && !r.isCurrent(c.got, name) {
				if len(want.records) > 0 {
					r.judgeLost(c, promises, name, int32(i), want.records[0], v, rep)
				}
				continue
			}
			where := fmt.Sprintf("%s-%d", name, i)
			got := slices.DeleteFunc(slices.Clone(c.got.partition(name, int32(i)).records), func(r oracle.Rec) bool {
				return r.Offset < want.start
			})
			kept := min(len(got), len(want.records))
			c.records(where, got, want.records[:kept])
			if kept == len(want.records) {
				for who, until := range promises {
					then, end := r.since(until)[0], c.got.partition(name, int32(i)).end
					if was := then.partition(name, int32(i)).end; covered && then.topics[name].id == t.id && end < was {
						c.differ("an offset goes back although nothing is lost",
							"%s ends at %d, and ended at %d before the time that %s gives\n%s\n%s",
							where, end, was, who, v.Text, rep.Data)
					}
				}
				continue
			}
			r.judgeLost(c, promises, name, int32(i), want.records[kept], v, rep)
		}
	}
}

// judgeGroups checks that each group is where it has been within the verdict's bound.
func (r *run) judgeGroups(c *comparison, unseen map[string]change, v verdict) {
	moments := r.since(v.ago(v.GroupsBackSeconds))
	for _, k := range groupKeys(c.got, c.want) {
		got, has := c.got.offsets[k]
		p := c.got.partition(k.topic, k.partition)
		if covers(unseen, k.topic, k.partition) && !slices.ContainsFunc(moments, func(m moment) bool {
			was, had := m.offsets[k]
			// The copy lacks the markers at its end, and an offset waits below them until the stop.
			next := slices.IndexFunc(p.records, func(r oracle.Rec) bool { return r.Offset >= got })
			highest := max(was, p.start)
			// A share group's start in a hole is shown at the next record.
			if isShare(k.group) && got <= p.end && !p.hasRecords(highest, got) {
				highest = max(highest, got)
			}
			switch {
			case had != has:
				return false // The group has an offset now and had none at that moment, or the reverse.
			case !had:
				return true // The group had no offset at that moment either.
			case got > highest:
				return false // The group is further on than it was at that moment, so it could skip records.
			}
			// The offset may be lower than it was, as long as the group would read no record again.
			return next < 0 || p.records[next].Offset >= was
		}) {
			c.differ("a group is outside the verdict", "%v is at %d (has an offset: %t), and should be at %d\n%s",
				k, got, has, c.want.offsets[k], v.Text)
		}
	}
}

// takesWrites checks that each partition goes on at its end.
func (r *run) takesWrites(ctx context.Context, v view) error {
	for _, w := range r.waves {
		w.front.producer, w.front.insist = nil, true // the old one has sequences that were lost
	}
	for name, t := range v.topics {
		for i, p := range t.partitions {
			recs := r.records(name, i, 1)
			recs.offset = p.end
			if err := write(recs)(ctx, r.ofTopic(name).front); err != nil {
				return plot.Faultf("after a lost source: a partition takes no writes",
					"a write to %s-%d ends with %s", name, i, outcome(err))
			}
		}
	}
	return nil
}
