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

// storeIdleIncludes remembers the expressions of topics.include that match no topic. A topic that was mirrored and then deleted counts as a
// match, because it shows that the expression is spelt correctly.
func (s *runningMirror) storeIdleIncludes(listed kadm.TopicDetails) {
	names := slices.AppendSeq(listed.Names(), maps.Keys(s.m.opts.View.Topics()))
	s.m.warnings.idleIncludes.Store(s.o.Name, topicrules.UnmatchedIncludes(s.filter.rules(), slices.DeleteFunc(names, ledger.IsDrillTopic)))
}

// addCoverageFindings adds to the measurement x the reasons why it may not cover all of the source's topics. Such reasons can exist even if
// all measured partitions are healthy. othersMirror is true if other instances mirror some of the partitions.
func (s *runningMirror) addCoverageFindings(x *judged.Sample, uncopied []uncopiedTopic, othersMirror bool, now time.Time) {
	for _, topic := range s.grownSinceFailover(now) {
		x.Findings.Add("topic", topic, problem.Problem{
			Kind:    judged.KindDiverged,
			Title:   "with new partitions on the source",
			Cause:   "somebody has added them on the old cluster since the failover, and may write to them",
			Remedy:  "Move that client here. Then add the partitions here too, and append their records.",
			Command: problem.Run("late list --topic", topic),
		})
	}
	// An instance without partitions may be assigned some at any time, so its own findings about the source matter too.
	ownsNothing := othersMirror && len(x.Partitions) == 0
	heardLately := func(r judged.Reading) bool { return now.Sub(r.Heard) <= x.Quiet }
	if !ownsNothing && x.Vouched.Partitions == 0 && !slices.ContainsFunc(x.Partitions, heardLately) {
		// The source has not responded lately for any partition. Either the mirror has failed over, or it has a bigger problem than the
		// findings below.
		return
	}
	s.addUncopiedFindings(x, uncopied)
	if idle, ok := s.m.warnings.idleIncludes.Load(s.o.Name); ok {
		for _, i := range idle.([]topicrules.UnmatchedInclude) {
			t := problem.Problem{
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
		x.Findings.Add("", "", problem.Problem{
			Kind: judged.KindSource, Title: "new topics are not looked for", Cause: st.Err.Error(), Command: problem.Run("check"),
			Remedy: "Test connections and rights.",
		})
	}
}

// addUncopiedFindings reports the source's topics that the mirror should copy but doesn't. It adds one finding to x for each topic. Topics
// that have failed with an error are reported elsewhere.
func (s *runningMirror) addUncopiedFindings(x *judged.Sample, uncopied []uncopiedTopic) {
	for _, u := range uncopied {
		switch {
		case s.topics.DeletedAfterFailover(u.topic):
			x.Findings.Add("topic", u.topic, judged.DeletedAfterFailover(s.o.Name, u.topic))
		case s.topics.HasNameConflict(u.topic):
			x.Findings.Add("topic", u.topic, judged.NameTaken(u.topic))
		case u.trouble.Kind != "":
			x.Findings.Add("topic", u.topic, u.trouble)
		}
	}
}

// grownSinceFailover returns, sorted, the topics that have failed over and now have more partitions on the source than on the destination.
func (s *runningMirror) grownSinceFailover(now time.Time) (grown []string) {
	view := s.m.opts.View
	for name, t := range s.topics.State().Topics {
		if n := int32(len(t.Source.Partitions)); n == 0 || view.Partition(name, n-1) != nil || !s.topics.AllStopped(name) {
			continue
		}
		if s.m.local.BeingRemoved(name) {
			continue // The topic was deleted, and its partitions leave the ledger one by one.
		}
		// Partition 0 represents the whole topic. Left.At is the time of its failover.
		p := view.Partition(name, 0)
		failedOver := p != nil && latenote.Stopped(p.Record) && p.Record.Mirror == s.o.Name
		// After a failover, all clients should have left the source, which is now the old cluster. New partitions there suggest that a
		// client has stayed behind. They are reported only for a while after the failover.
		if failedOver && now.Sub(p.Record.Left.At) < s.o.WatchAfterStop {
			grown = append(grown, name)
		}
	}
	slices.Sort(grown)
	return grown
}
