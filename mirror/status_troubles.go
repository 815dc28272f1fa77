package mirror

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/repair/latenote"
	judged "github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/mirror/internal/topicrules"
)

// noteIdleIncludes remembers the expressions that match nothing. A topic that was mirrored and then deleted shows that
// an expression is spelt right.
func (s *source) noteIdleIncludes(listed kadm.TopicDetails) {
	names := slices.AppendSeq(listed.Names(), maps.Keys(s.m.opts.View.Topics()))
	s.m.warnings.idle.Store(s.o.Name, topicrules.IdleIncludes(s.filter.rules(), slices.DeleteFunc(names, ledger.IsDrillTopic)))
}

// addUncovered names the reasons why topics may be missing from a sample whose partitions are well. elsewhere says that
// other instances mirror partitions.
func (s *source) addUncovered(x *judged.Sample, lacking []uncopied, elsewhere bool, now time.Time) {
	for _, topic := range s.grownSinceStop(now) {
		x.Findings.Add("topic", topic, judged.Trouble{
			Kind:    judged.KindLate,
			Title:   "with new partitions on the source",
			Cause:   "somebody has added them on the old cluster since the failover, and may write to them",
			Remedy:  "Move that client here. Then add the partitions here too, and append their records.",
			Command: problem.Run("late list --topic", topic),
		})
	}
	spare := elsewhere && len(x.Partitions) == 0 // it may get partitions at any time, so its own look at the source counts
	heardLately := func(r judged.Reading) bool { return now.Sub(r.Heard) <= x.Quiet }
	if !spare && x.Vouched.Partitions == 0 && !slices.ContainsFunc(x.Partitions, heardLately) {
		return // the mirror has failed over, or has a greater trouble
	}
	s.addUnfollowed(x, lacking)
	if idle, ok := s.m.warnings.idle.Load(s.o.Name); ok {
		for _, i := range idle.([]topicrules.Idle) {
			t := judged.Trouble{
				Kind: judged.KindSelection, Title: "of topics.include without a topic", Command: problem.Run("check"),
				Cause:  fmt.Sprintf("%q matches no topic that the source shows to Lockstep", i.Expression),
				Remedy: "Correct the expression, or let Lockstep's user describe its topics. If they are yet to come, nothing is wrong.",
			}
			if i.Like != "" {
				t.Blocks = true
				t.Title = "of topics.include that may be misspelt"
				t.Cause = t.Cause + ", and topic " + i.Like + " is not mirrored"
				t.Remedy = "Correct the expression. If that topic is not meant, list it in topics.exclude."
			}
			x.Findings.Add("expression", i.Expression, t)
		}
	}
	if st := s.topics.State(); st.Err != nil && now.Sub(st.At) > 2*s.o.Refresh+x.Quiet {
		x.Findings.Add("", "", judged.Trouble{
			Kind: judged.KindSource, Title: "new topics are not looked for", Cause: st.Err.Error(), Command: problem.Run("check"),
			Remedy: "Test connections and rights.",
		})
	}
}

// addUnfollowed names the selected topics of the source that no partition stands for, although nothing has failed.
func (s *source) addUnfollowed(x *judged.Sample, lacking []uncopied) {
	for _, u := range lacking {
		switch {
		case s.topics.Bars(u.topic):
			x.Findings.Add("topic", u.topic, judged.Retired(s.o.Name, u.topic))
		case s.topics.Displaces(u.topic):
			x.Findings.Add("topic", u.topic, judged.Displaced(u.topic))
		case u.trouble.Kind != "":
			x.Findings.Add("topic", u.topic, u.trouble)
		}
	}
}

// grownSinceStop returns the failed-over topics that have more partitions on the source than here, sorted.
func (s *source) grownSinceStop(now time.Time) (grown []string) {
	view := s.m.opts.View
	for name, t := range s.topics.State().Topics {
		if n := int32(len(t.Source.Partitions)); n == 0 || view.Partition(name, n-1) != nil || !s.topics.Rested(name) {
			continue
		}
		// Partition 0 stands for the topic. Left.At is the time of its failover.
		p := view.Partition(name, 0)
		failedOver := p != nil && latenote.Stopped(p.Record) && p.Record.Mirror == s.o.Name
		// New partitions on the source hint at a client that has stayed there. They are reported only for a while after the failover.
		if failedOver && now.Sub(p.Record.Left.At) < s.o.WatchAfterStop {
			grown = append(grown, name)
		}
	}
	slices.Sort(grown)
	return grown
}
