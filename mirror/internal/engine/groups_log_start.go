package engine

import (
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// Kafka Streams reads a repartition topic, writes results to another topic, commits its offsets, and then deletes the records that it has
// read. The mirror copies the committed offsets only once those results have been mirrored. If a failover comes earlier, the application
// must read the deleted records again on the destination. So the copy keeps them: its log start follows the source's only once the results
// have been mirrored (R9).

// pendingLogStart returns the source's log start offset if the copy l has yet to get permission to move its start there. Otherwise it
// returns 0. Applications may have produced results from the records that the source has deleted. The copy keeps these records until those
// results have been mirrored.
func pendingLogStart(s pipeline.Snapshot, l *epoch.Log) int64 {
	if s.SourceStart > max(s.PassedStart, l.Start) {
		return s.SourceStart
	}
	return 0
}

// PassStart allows the copy to drop its records below start, the source's log start offset. Applications may have read these records and
// produced results to other topics. PassStart is called once those results have been mirrored, so that no application needs the records
// after a failover.
func (p *Partition) PassStart(start int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	// During a failover (stopping, caughtUp), the partition no longer fetches, so it can't learn the source's log start itself. The last
	// group sync has just read start from the source, so the pipeline takes that value over.
	p.pipe.AllowStart(start, is[stopping](p.state) || is[caughtUp](p.state))
}

// maySkipToStart reports whether mirroring may start over at the source's log start, after retention has moved that start beyond the next
// offset to copy. Starting over drops all records of the copy.
//
// Applications may have produced results from these records, and would need the records again if a failover lost the results. So the
// partition waits until the results have been mirrored. It copies nothing meanwhile, so it waits at most [groups.StuckLimit].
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
