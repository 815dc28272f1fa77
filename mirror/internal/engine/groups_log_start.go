package engine

import (
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// Kafka Streams deletes the records of a repartition topic as soon as it has committed their offsets. On the destination, the group's
// offset stays lower until the application's output has been mirrored. After a failover, the group would therefore need the deleted
// records. So the copy follows the source's log start only after that start has passed the commit barrier, which delays the groups' offsets
// in the same way (R9).

// pendingLogStart returns the source's log start offset if that offset is above the start of l, and has not passed the groups' commit
// barrier yet. Otherwise it returns 0.
func pendingLogStart(s pipeline.Snapshot, l *epoch.Log) int64 {
	if s.SourceStart > max(s.PassedStart, l.Start) {
		return s.SourceStart
	}
	return 0
}

// PassStart tells the partition that the source's log start offset start has passed the groups' commit barrier, so the copy's log start may
// follow.
func (p *Partition) PassStart(start int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	// the last group sync has read the log start from the source itself
	p.pipe.AllowStart(start, is[stopping](p.state) || is[caughtUp](p.state))
}

// maySkipToStart reports whether mirroring may start over at the source's log start, which retention has moved beyond the next offset to
// copy. Starting over drops all records of the copy, so the new start must first pass the groups' commit barrier. Nothing is mirrored
// meanwhile, so the wait ends after [groups.StuckLimit].
func (p *running) maySkipToStart(a *pipeline.EndCheck, start int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	first, passed := p.pipe.ReportOvertaken(start)
	if first {
		p.overtakenAt = time.Now()
	}
	if passed || time.Since(p.overtakenAt) >= groups.StuckLimit {
		return true
	}
	p.pipe.SetError(fmt.Sprintf("the source has deleted the records below offset %d; "+
		"mirroring goes on there when the output that groups made of them has arrived", start), false)
	p.pipe.Advance(pipeline.Done{Postponed: a})
	return false
}
