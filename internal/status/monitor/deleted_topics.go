package monitor

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
)

// deletedTopics adds a finding to its mirror's census for each topic that was deleted on one side only, and
// its other losses. It returns the topics that the source has deleted, whose partitions the verdict leaves out.
func (m *Monitor) deletedTopics(by map[string]*verdict.Census) map[string]bool {
	orphans := map[string]bool{}
	for _, f := range deletenote.All(m.o.View) {
		switch c := by[f.Mirror]; {
		case c == nil:
		case deletenote.Orphan(m.o.View, f.Topic) != nil:
			orphans[f.Topic] = true
			c.Replaced = c.Replaced || f.Recreated
			c.Findings.Add("topic", f.Topic, verdict.Orphaned(f, c.Name))
		case f.CopyMissing(m.o.View):
			c.Findings.Add("topic", f.Topic, verdict.Lost(f))
		}
	}
	for name, c := range by {
		c.Losses = lossnote.Undecided(m.o.View, name, time.Now())
	}
	return orphans
}
