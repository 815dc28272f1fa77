package pipeline

import (
	"sync/atomic"

	"github.com/lockstep-kafka/lockstep/internal/zeroloss/priority"
)

// Partitions are mirrored with one of three priorities: unprotected, protected by zero_loss but still catching up, and protected. Each
// priority has its own fetchers, writers and memory. So a record that clients wait for never shares a connection with a backlog, and never
// waits for memory that a backlog has taken.

// HoldState says whether the hold of zero_loss applies to a partition, that is, whether clients wait until their records are copied. It
// determines the priority with which the partition is mirrored.
type HoldState uint8

const (
	// Unprotected means that no client waits for the copy.
	Unprotected HoldState = iota
	// NotYetHeld means that clients will wait for the copy once it has caught up.
	NotYetHeld
	// Held means that clients wait for the copy. The rate limit then doesn't delay the partition.
	Held
)

// priorityState holds the priority with which a partition is mirrored, and the inputs that determine it: whether clients wait for the copy
// under zero_loss, and whether the partition is being copied again.
type priorityState struct {
	hold HoldState
	// recopies is set when the partition begins to be copied again, as after a failback or when a compacted partition is written a second
	// time. It is cleared when fetching reaches the source's end.
	recopies bool
	level    atomic.Uint32 // the resulting priority, which may be read without mu
}

// SetHoldState sets whether zero_loss makes clients wait until the partition's records are mirrored. It also updates the priority with
// which the partition is mirrored.
func (p *Pipeline) SetHoldState(d HoldState) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.prio.hold = d
	p.prioritize()
}

// Held reports whether clients wait for the partition.
func (p *Pipeline) Held() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.prio.hold == Held
}

// Priority returns the priority of all work for the partition. It takes no lock.
func (p *Pipeline) Priority() priority.Level { return priority.Level(p.prio.level.Load()) }

// copiesOld reports whether the pipeline is copying old records: for the first time, after a failback, or to write the partition a second
// time. It is false for a partition that had caught up and has merely fallen behind. Under zero_loss, such a lag is bounded, because
// producers wait for the mirror. mu is held.
func (p *Pipeline) copiesOld() bool {
	if p.rebuilding() {
		return true // A compacted partition is being rebuilt, which is a backlog like a first copy.
	}
	// A first or a repeated copy is over once it has reached the source's end, or is within caughtUpLag offsets of that end. Until then, it
	// must not share connections with the records that clients wait for under zero_loss, because its backlog would delay them.
	neverCaughtUp := p.reachedEndAt.IsZero() || p.prio.recopies
	return neverCaughtUp && p.stats.SourceEnd-p.fetchOffset() > caughtUpLag
}

// prioritize recomputes the pipeline's priority, which selects its fetcher, its writer and its memory budget. It must be called after every
// change that can affect the priority. Batches that are already queued stay in their old budget. The caller holds mu.
func (p *Pipeline) prioritize() {
	level := priority.CatchingUp
	switch d := p.prio.hold; {
	case d == Unprotected:
		level = priority.Ordinary
	case d == Held && !p.copiesOld():
		level = priority.Protected
	}
	if level == p.Priority() {
		return
	}
	p.prio.level.Store(uint32(level))
	p.txns.buffer.SetBudget(&p.memory().TxnBuffers)
	p.txns.parked.SetBudget(&p.memory().TxnBuffers)
	p.ws.routeSoon()
}

// memory returns the memory budget of the pipeline's priority.
func (p *Pipeline) memory() *Memory { return &p.ws.Memory[p.Priority()] }
