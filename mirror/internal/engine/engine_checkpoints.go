package engine

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
)

// Checkpoints returns the checkpoints that have changed since they were last returned. The caller must write them at least every
// 10 s, because only a checkpoint tells the position once retention has emptied the log (M22).
func (e *Engine) Checkpoints() (out []ledger.Checkpoint) {
	for _, n := range e.CheckpointsDue() {
		out = append(out, e.CheckpointsIn(n)...)
	}
	return out
}

// CheckpointsDue returns the ledger partitions whose checkpoints may have changed. [Engine.CheckpointsIn] must follow for each.
func (e *Engine) CheckpointsDue() []int32 {
	e.saving.Lock()
	defer e.saving.Unlock()
	if e.due == nil {
		e.due = map[int32]map[*Partition]bool{}
	}
	changed, _ := e.Changed(&e.saved)
	for _, p := range changed {
		n := ledger.PartitionOf(p.topic, p.partition)
		if e.due[n] == nil {
			e.due[n] = map[*Partition]bool{}
		}
		e.due[n][p] = true
	}
	return slices.Sorted(maps.Keys(e.due))
}

// CheckpointsIn returns the checkpoints that are due in one ledger partition, as they are now.
func (e *Engine) CheckpointsIn(n int32) (out []ledger.Checkpoint) {
	e.saving.Lock()
	defer e.saving.Unlock()
	for p := range e.due[n] {
		if e.Partition(p.topic, p.partition) != p { // one that has left has written its last checkpoint
			continue
		}
		if cp, ok := p.checkpoint(false, false); ok {
			out = append(out, cp)
		}
	}
	delete(e.due, n)
	return out
}

// lookedAt reports whether the partition's checkpoint was taken since it last changed. saving is held.
func (e *Engine) lookedAt(p *Partition, changed active.Cursor) bool {
	return changed <= e.saved && !e.due[ledger.PartitionOf(p.topic, p.partition)][p]
}

// Unsaved makes Checkpoints return these partitions again after a failed write, even if they don't move.
func (e *Engine) Unsaved(cps []ledger.Checkpoint) {
	for i := range cps {
		if p := e.Partition(cps[i].Topic, cps[i].Partition); p != nil {
			p.mu.Lock()
			p.saved = ledger.Checkpoint{Position: -1}
			p.member.Touch()
			p.mu.Unlock()
		}
	}
}
