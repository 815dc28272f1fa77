package groups

import (
	"fmt"
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/groups/groupreport"
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// Troubles returns the verdict's problems about groups that would skip records of mirrored partitions after a failover, for example because
// their offsets on the destination are ahead of the source's.
func (s *Sync) Troubles() []problem.Problem {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.health.skips
}

// skipSummary counts the records that consumers would skip after a failover, and lists the affected groups and partitions. The text of one
// problem in the verdict is built from it.
type skipSummary struct {
	groups         map[string]bool
	parts          map[partkey.Key]bool
	records        int64
	activeOnSource bool // one of the groups has members on the source
}

// findSkips returns up to two problems about groups whose offsets on the destination are ahead of the source's. One covers the groups
// without members on the destination, and the other the groups with members. The caller must hold mu.
func (s *Sync) findSkips() (out []problem.Problem) {
	var sums [2]skipSummary
	for name := range s.ahead {
		g, found := s.groups[name], false
		for i := 0; g != nil && i < len(g.entries); i++ {
			e := &g.entries[i]
			sum := &sums[boolToInt(g.members)]
			found = found || e.skips > 0
			if e.skips == 0 || e.part.lastSyncDone {
				continue
			}
			if sum.groups == nil {
				sum.groups = map[string]bool{}
				sum.parts = map[partkey.Key]bool{}
			}
			sum.groups[name] = true
			sum.parts[e.part.Key] = true
			sum.records += e.skips
			sum.activeOnSource = sum.activeOnSource || s.plan.groups[name].active
		}
		if !found {
			delete(s.ahead, name)
		}
	}
	if idle := &sums[0]; idle.records > 0 {
		out = append(out, problem.Problem{
			Kind: verdict.KindGroups, Blocks: true, Title: idle.title(),
			Cause: "a client has committed here, beyond where the source has " +
				idle.names() + ", and the source's offset has not moved since",
			Remedy:  "If the consumers have moved here for good, list the group in groups.exclude. Otherwise set it back to the source's offset.",
			Command: groupreport.RewindCommand(s.o.Mirror, slices.Collect(maps.Keys(idle.groups))),
		})
	}
	if busy := &sums[1]; busy.records > 0 {
		out = append(out, problem.Problem{
			Kind: verdict.KindGroups, Blocks: busy.activeOnSource, Title: busy.title(),
			Cause: "consumers here have read beyond where the source has " +
				busy.names() + ", and the source's consumers would continue there",
			Remedy: "If the consumers have moved here for good, list the group in groups.exclude. " +
				"Otherwise end its members here, and then set it back.",
			Command: groupreport.RewindCommand(s.o.Mirror, slices.Collect(maps.Keys(busy.groups))),
		})
	}
	return out
}

// title returns the problem's title. The title includes a partition, so that the problems of two instances are never merged as duplicates.
func (k *skipSummary) title() string {
	who := plural.Of(len(k.groups), "group")
	if len(k.groups) == 1 {
		who = k.names()
	}
	first := slices.MinFunc(slices.Collect(maps.Keys(k.parts)), partkey.Compare)
	title := fmt.Sprintf("%s %s of %s-%d", who, groupreport.WouldSkip(k.records), first.Topic, first.Partition)
	if len(k.parts) > 1 {
		title += " and " + plural.Of(len(k.parts)-1, "more partition")
	}
	return title
}

func (k *skipSummary) names() string {
	noun := "groups "
	if len(k.groups) == 1 {
		noun = "group "
	}
	return noun + quoteSome(slices.Collect(maps.Keys(k.groups)))
}
