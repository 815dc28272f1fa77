package monitor

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
)

// addDeletedTopics adds deletions to byMirror, which holds each mirror's input for the verdict. Each topic that was deleted on only one
// cluster is added as a problem. If many groups, ACLs or other settings have vanished from a mirror's source at once, that is stored in the
// field Losses.
//
// The result is the set of topics that were deleted on the source. The verdict leaves their partitions out.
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
