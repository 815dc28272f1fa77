package monitor

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
)

// addDeletedTopics adds a problem to a mirror's counts for each topic that was deleted on only one cluster. It also adds the groups, ACLs
// and other settings that the mirror's source has lost. It returns the topics that were deleted on the source, because the verdict leaves
// their partitions out.
func (m *Monitor) addDeletedTopics(byMirror map[string]*verdict.LedgerCounts) map[string]bool {
	orphans := map[string]bool{}
	for _, f := range deletenote.All(m.o.View) {
		switch c := byMirror[f.Mirror]; {
		case c == nil:
		case deletenote.Orphan(m.o.View, f.Topic) != nil:
			orphans[f.Topic] = true
			c.Replaced = c.Replaced || f.Recreated
			c.Findings.Add("topic", f.Topic, verdict.DeletedOnSource(f, c.Name))
		case f.CopyMissing(m.o.View):
			c.Findings.Add("topic", f.Topic, verdict.DeletedOnDestination(f))
		}
	}
	for name, c := range byMirror {
		c.Losses = lossnote.Undecided(m.o.View, name, time.Now())
	}
	return orphans
}
