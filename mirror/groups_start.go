package mirror

import (
	"fmt"
	"time"

	"github.com/lockstep-kafka/lockstep/epoch"
	"github.com/lockstep-kafka/lockstep/mirror/internal/groups"
)

// Kafka Streams deletes the records of a repartition topic as soon as it has committed them. Here its group stands
// further back until the output has arrived, and needs those records after a failover. So the source's log start takes
// effect only when it has passed the gate that holds the groups' offsets (R9).

// startGate is where a partition's log start stands at that gate. It is not stored: the ledger holds only starts that
// have passed, and a new owner hears the source's with its first fetch.
type startGate struct {
	passed    int64     // the gate allows the start to move up to here
	overtaken time.Time // since when the source's start lies above the position, or zero
}

// gated reports whether the mirror syncs groups.
func (p *pipeline) gated() bool { return p.eng.LastGroups != nil }

// heardStart notes the source's log start. mu is held.
func (p *pipeline) heardStart(start int64) {
	if start != p.stats.sourceStart {
		p.eng.moves.Add(1)
	}
	p.stats.sourceStart, p.start.passed = start, min(p.start.passed, start)
}

// allowedStart is the offset up to which the log start may move. mu is held.
func (p *pipeline) allowedStart() int64 {
	if p.gated() {
		return min(p.stats.sourceStart, p.start.passed)
	}
	return p.stats.sourceStart
}

// heldStart is the source's log start if it lies above that of l and waits for the gate, or else 0. mu is held.
func (p *pipeline) heldStart(l *epoch.Log) int64 {
	if start := p.stats.sourceStart; start > max(p.start.passed, l.Start) {
		return start
	}
	return 0
}

// followStart has the partition's goroutine move the log start as far as it may. mu is held.
func (p *pipeline) followStart() {
	if to := p.allowedStart(); min(to, p.tail.Position) > p.log.Start {
		p.todo.advance, p.advanced = to, time.Now()
		p.wake.wake()
	}
}

// passStart takes a log start that the gate has let through.
func (p *Partition) passStart(start int64) {
	p.mu.Lock()
	p.start.passed = max(p.start.passed, start)
	overtaken := !p.start.overtaken.IsZero()
	switch {
	case is[stopping](p.state): // the last sync has asked the source itself
		p.stats.sourceStart = max(p.stats.sourceStart, start)
	case is[running](p.state) && overtaken:
		p.sourceWait = time.Time{}
	case is[running](p.state):
		p.followStart()
	}
	p.mu.Unlock()
	if overtaken {
		p.kick()
	}
}

// mayJump reports whether the log may begin anew at the source's start, which has overtaken the position. That drops all
// records here, so it waits for the gate too. It waits no longer than the gate does for a stuck partition, because
// nothing is mirrored meanwhile.
func (p *running) mayJump(a *ask, start int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.heardStart(start)
	if p.start.overtaken.IsZero() {
		p.start.overtaken = time.Now()
	}
	if p.allowedStart() >= start || time.Since(p.start.overtaken) >= groups.StuckLimit {
		return true
	}
	if p.todo.ask == a {
		p.todo.ask, p.sourceWait = nil, time.Now().Add(advanceEvery)
	}
	p.errOp = fmt.Sprintf("the source has deleted the records below offset %d; mirroring goes on there when the output that groups made of them has arrived", start)
	p.report()
	return false
}
