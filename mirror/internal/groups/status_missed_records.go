package groups

import (
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// A copy may begin above the source's log start (topics.begin_at). A group that stands in between gets the copy's start
// as its offset, and would never read the records up to there. That must not happen unseen.

// missed returns how many offsets the group has yet to read on the source that are not here.
func (e *entry) missed() int64 {
	b := &e.part.bounds
	if e.src.At >= 0 {
		return max(min(b.Start-e.src.At, b.Omitted), 0)
	}
	return 0
}

// findMisses returns a trouble if groups stand below the start of partitions that are mirrored. mu is held.
func (s *Sync) findMisses() []verdict.Trouble {
	omits := false
	for _, p := range s.unsettled() {
		// Omitted counts the offsets that the source still has below the copy's start. Only then can a group miss records, and all
		// groups must be searched. After a partition's failover (stopped), the source's groups no longer count.
		omits = omits || (p.bounds.Omitted > 0 && !p.stopped)
	}
	if !omits {
		return nil
	}
	sum := skipped{groups: map[string]bool{}, parts: map[partkey.Key]bool{}}
	for name, g := range s.groups {
		for i := range g.entries {
			if e := &g.entries[i]; !e.part.stopped && !e.part.gone && e.missed() > 0 {
				sum.groups[name] = true
				sum.parts[e.part.Key] = true
				sum.records += e.missed()
			}
		}
	}
	if sum.records == 0 {
		return nil
	}
	return []verdict.Trouble{{
		Kind: verdict.KindGroups, Blocks: true, Title: sum.title(),
		Cause: "the copy begins at topics.begin_at, which is beyond where the source has " + sum.names(),
		Remedy: "Run the consumers on the source until they have read that far. " +
			"If a group is no longer used, delete it on the source or list it in groups.exclude.",
		Command: problem.Run("describe --groups"),
	}}
}

// wouldMiss differs from [groupreport.WouldSkip], which stands for an offset that can be set back.
func wouldMiss(n int64) string {
	return "has not read " + plural.Of(n, "record") + " that the copy lacks"
}
