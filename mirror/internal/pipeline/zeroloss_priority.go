package pipeline

import (
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
)

// Each priority has fetchers, writers and memory of its own, so that a protected record never shares a connection with a
// backlog, nor waits for the room that one has taken.

// Demand says who waits for a partition's copy.
type Demand uint8

const (
	// Unprotected means that nobody does.
	Unprotected Demand = iota
	// NotYetHeld means that clients will, once the copy has caught up.
	NotYetHeld
	// Held means that clients do. The limit in bytes per second then doesn't hold the partition back.
	Held
)

// standing is what decides a pipeline's priority.
type standing struct {
	demand   Demand
	recopies bool          // the log is copied again, and has not reached the source's end since
	level    atomic.Uint32 // the result, which may be read without mu
}

// SetDemand says who waits for the partition now.
func (p *Pipeline) SetDemand(d Demand) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.standing.demand = d
	p.prioritize()
}

// Held reports whether clients wait for the partition.
func (p *Pipeline) Held() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.standing.demand == Held
}

// Priority returns the priority of all work for the partition. It takes no lock.
func (p *Pipeline) Priority() priority.Level { return priority.Level(p.standing.level.Load()) }

// copiesOld reports whether the pipeline copies a log from far back. One that has merely fallen behind doesn't, because the
// clients that wait for it bound its lag. mu is held.
func (p *Pipeline) copiesOld() bool {
	if p.shadowing() {
		return true // A compacted partition is being written anew, which is a backlog like a first copy.
	}
	// A first copy, or a repeated one, counts until it has reached the source's end once, or is within liveLag offsets of it. With the
	// priority of protected partitions, its backlog would delay the records that clients wait for.
	neverCaughtUp := p.reached.IsZero() || p.standing.recopies
	return neverCaughtUp && p.stats.SourceEnd-p.fetchOffset() > liveLag
}

// prioritize belongs to every change of what decides the priority. Batches that are queued stay in the memory that they have.
// mu is held.
func (p *Pipeline) prioritize() {
	level := priority.CatchingUp
	switch d := p.standing.demand; {
	case d == Unprotected:
		level = priority.Ordinary
	case d == Held && !p.copiesOld():
		level = priority.Protected
	}
	if level == p.Priority() {
		return
	}
	p.standing.level.Store(uint32(level))
	p.txns.window.MoveTo(&p.memory().Windows)
	p.txns.parked.MoveTo(&p.memory().Windows)
	p.ws.routeSoon()
}

// memory returns that of the pipeline's priority.
func (p *Pipeline) memory() *Memory { return &p.ws.Memory[p.Priority()] }
