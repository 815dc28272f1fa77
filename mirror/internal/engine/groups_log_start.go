package engine

import (
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
	"github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"
)

// Kafka Streams deletes the records of a repartition topic as soon as it has committed them. Here its group stands
// further back until the output has arrived, and needs those records after a failover. So the source's log start takes
// effect only when it has passed the gate that holds the groups' offsets (R9).

// heldStart is the source's log start if it lies above that of l and waits for the gate, or else 0.
func heldStart(s pipeline.Snapshot, l *epoch.Log) int64 {
	if s.SourceStart > max(s.PassedStart, l.Start) {
		return s.SourceStart
	}
	return 0
}

// PassStart takes a log start that the gate has let through.
func (p *Partition) PassStart(start int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pipe.PassStart(start, is[stopping](p.state) || is[complete](p.state)) // the last sync has asked the source itself
}

// mayJump reports whether the log may begin anew at the source's start, which has overtaken the position. That drops all
// records here, so it waits for the gate too. It waits no longer than the gate does for a stuck partition, because
// nothing is mirrored meanwhile.
func (p *running) mayJump(a *pipeline.Question, start int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	first, passed := p.pipe.Overtaken(start)
	if first {
		p.overtaken = time.Now()
	}
	if passed || time.Since(p.overtaken) >= groups.StuckLimit {
		return true
	}
	p.pipe.SetError(fmt.Sprintf("the source has deleted the records below offset %d; "+
		"mirroring goes on there when the output that groups made of them has arrived", start), false)
	p.pipe.Advance(pipeline.Done{Postponed: a})
	return false
}
