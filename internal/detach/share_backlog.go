package detach

import (
	"fmt"
	"slices"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// warnOfMergedBacklogs warns of the share groups that still have mirrored records to read. The mirror may have merged these into batches of
// thousands, and a broker locks a whole batch for one member. Only the proxy makes it keep to the member's max.poll.records.
func (r *Report) warnOfMergedBacklogs(parts []*ledger.Partition) {
	for _, g := range r.groups {
		behind := slices.ContainsFunc(parts, func(p *ledger.Partition) bool {
			start, reads := g.starts[p.Partition]
			return reads && max(start.At, 0) < mirroredEnd(p.Log)
		})
		if behind {
			r.Warnings = append(r.Warnings, fmt.Sprintf("share group %s has mirrored records left, and may get thousands in one poll at the "+
				"brokers: let it read on through Lockstep, or set share.acquire.mode=record_limit in its consumers", problem.Quoted(g.Group)))
		}
	}
}

// mirroredEnd returns the broker's offset below which a failed-over log may have mirrored records, or 0 if it has none.
func mirroredEnd(l *epoch.Log) int64 {
	for i := len(l.Spans) - 2; i >= 0; i-- {
		next := l.Spans[i+1]
		if l.Spans[i].Kind == epoch.Mirrored && next.VStart > max(l.Spans[i].VStart, l.Start) {
			return next.PStart
		}
	}
	return 0
}
