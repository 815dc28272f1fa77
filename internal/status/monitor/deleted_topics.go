package monitor

import (
	"time"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/status/verdict"
	"github.com/lockstep-kafka/lockstep/internal/topics/deletenote"
	"github.com/lockstep-kafka/lockstep/internal/topics/lossnote"
)

// addDeletedTopics adds deletions to byMirror, which holds each mirror's input for the verdict. Each topic that was deleted on only one
// cluster is added as a problem, unless its copy is hidden. So is each partition that keeps records which the source has lost. If many
// groups, ACLs or other settings have vanished from a mirror's source at once, that is stored in the field Losses.
//
// The result is the set of topics that were deleted on the source. The verdict leaves their partitions out.
func (m *Monitor) addDeletedTopics(byMirror map[string]*verdict.LedgerCounts) map[string]bool {
	orphans := map[string]bool{}
	for _, f := range deletenote.All(m.o.View) {
		switch c := byMirror[f.Mirror]; {
		case c == nil:
		case deletenote.IsHidden(m.o.View, f.Topic):
			orphans[f.Topic] = true
			c.Hidden++
			if f.Recreated || f.Error != "" {
				c.Findings.Add("topic", f.Topic, verdict.HiddenCopyInTheWay(f))
			}
		case deletenote.Orphan(m.o.View, f.Topic) != nil:
			orphans[f.Topic] = true
			c.Replaced = c.Replaced || f.Recreated
			c.Findings.Add("topic", f.Topic, verdict.DeletedOnSource(f, c.Name))
		case f.Followed(m.o.View):
			orphans[f.Topic] = true
		case f.CopyMissing(m.o.View):
			c.Findings.Add("topic", f.Topic, verdict.DeletedOnDestination(f))
		}
	}
	lossnote.EachKeptRecords(m.o.View, func(p *ledger.Partition, kept *lossnote.Records) {
		c := byMirror[p.Record.Mirror]
		if c != nil && !orphans[p.Topic] && !p.Record.Causes.LostRecords { // A partition that has failed for the loss says so itself.
			c.Findings.Add("partition", p.Record.Key(), verdict.KeptRecords(kept, c.Name))
		}
	})
	for name, c := range byMirror {
		c.Losses = lossnote.Undecided(m.o.View, name, time.Now())
	}
	return orphans
}
