package groups

import (
	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
	"github.com/lockstep-kafka/lockstep/internal/plural"
	"github.com/lockstep-kafka/lockstep/internal/problem"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
)

// With topics.begin_at, a copy may begin above the source's log start. A group whose offset lies in between gets the copy's start as its
// offset, and would never read the records before that start. Status must warn of this.

// missed returns how many of the group's unread offsets on the source lie before the copy's start.
func (e *offsetEntry) missed() int64 {
	b := &e.part.bounds
	if e.src.At >= 0 {
		return max(min(b.Start-e.src.At, b.Omitted), 0)
	}
	return 0
}

// findMisses returns a problem for the verdict if groups' offsets lie below the start of a mirrored partition's copy. The caller must hold
// mu.
func (s *Sync) findMisses() []problem.Problem {
	omits := false
	for _, p := range s.activeParts() {
		// Omitted counts the offsets that the source still has below the copy's start. A group can miss records only if Omitted is
		// positive, so only then are all groups searched. After a partition's failover, the source's offsets no longer matter.
		omits = omits || (p.bounds.Omitted > 0 && !p.lastSyncDone)
	}
	if !omits {
		return nil
	}
	sum := skipSummary{groups: map[string]bool{}, parts: map[partkey.Key]bool{}}
	for name, g := range s.groups {
		for i := range g.entries {
			if e := &g.entries[i]; !e.part.lastSyncDone && !e.part.dropped && e.missed() > 0 {
				sum.groups[name] = true
				sum.parts[e.part.Key] = true
				sum.records += e.missed()
			}
		}
	}
	if sum.records == 0 {
		return nil
	}
	return []problem.Problem{{
		Kind: verdict.KindGroups, Blocks: true, Title: sum.title(),
		Cause: "the copy begins at topics.begin_at, which is beyond where the source has " + sum.names(),
		Remedy: "Run the consumers on the source until they have read that far. " +
			"If a group is no longer used, delete it on the source or list it in groups.exclude.",
		Command: problem.Run("describe --groups"),
	}}
}

// wouldMiss returns the message for a group whose next n records are missing from the copy. The text must differ from that of
// [groupreport.WouldSkip]. That message means that rewinding the group helps, and here it doesn't.
func wouldMiss(n int64) string {
	return "has not read " + plural.Of(n, "record") + " that the copy lacks"
}
