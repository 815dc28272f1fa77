package engine

import (
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// Kafka Streams deletes the records of a repartition topic as soon as it has committed their offsets. On the destination, the commit
// barrier delays the group's offsets until the application's output has been mirrored. After a failover, the group would therefore need the
// deleted records. So the same barrier delays the source's log start, and the copy's log start follows only afterwards (R9).

// pendingLogStart returns the source's log start offset if that offset is above the start of l, but the copy may not follow it yet.
// Otherwise it returns 0. The copy follows only after the output that groups have made of the deleted records has been mirrored.
func pendingLogStart(s pipeline.Snapshot, l *epoch.Log) int64 {
	if s.SourceStart > max(s.PassedStart, l.Start) {
		return s.SourceStart
	}
	return 0
}

// PassStart allows the copy's log start to move up to start, the source's log start offset. It is called once the output that groups have
// made of the deleted records has been mirrored.
func (p *Partition) PassStart(start int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	// In these two states, start comes from the last group sync, which has read it directly from the source.
	p.pipe.AllowStart(start, is[stopping](p.state) || is[caughtUp](p.state))
}

// maySkipToStart reports whether mirroring may start over at the source's log start, after retention has moved that start beyond the next
// offset to copy. Starting over drops all records of the copy. So it must wait until the output that groups have made of these records has
// been mirrored. The partition copies nothing meanwhile, so the wait ends after [groups.StuckLimit].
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
