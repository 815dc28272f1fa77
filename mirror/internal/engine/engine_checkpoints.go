package engine

import (
	"maps"
	"slices"

	"github.com/lockstep-kafka/lockstep/internal/ledger"
	"github.com/lockstep-kafka/lockstep/mirror/internal/active"
)

// Checkpoints returns the checkpoints that have changed since they were last returned. A checkpoint says how far a partition is copied. The
// caller must write them to the ledger at least every 10 s, because once retention has emptied a log, only the checkpoint shows where to
// resume (M22).
func (e *Engine) Checkpoints() (out []ledger.Checkpoint) {
	for _, n := range e.CheckpointsDue() {
		out = append(out, e.CheckpointsIn(n)...)
	}
	return out
}

// CheckpointsDue returns the numbers of the ledger partitions that may need new checkpoints. A checkpoint says how far a mirrored partition
// is copied. To get the checkpoints themselves, the caller must call [Engine.CheckpointsIn] with each number.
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

// CheckpointsIn returns the checkpoints to write to the ledger partition n. A checkpoint says how far a mirrored partition is copied. It is
// returned only if it has changed since it was last returned.
func (e *Engine) CheckpointsIn(n int32) (out []ledger.Checkpoint) {
	e.saving.Lock()
	defer e.saving.Unlock()
	for p := range e.due[n] {
		if e.Partition(p.topic, p.partition) != p { // Remove has already returned the last checkpoint of a removed partition
			continue
		}
		if cp, ok := p.checkpoint(false, false); ok {
			out = append(out, cp)
		}
	}
	delete(e.due, n)
	return out
}

// checkpointTaken reports whether CheckpointsIn has already handled the partition's last change, by collecting the partition's progress for
// the ledger. changed identifies that change. The caller holds e.saving.
func (e *Engine) checkpointTaken(p *Partition, changed active.Cursor) bool {
	return changed <= e.saved && !e.due[ledger.PartitionOf(p.topic, p.partition)][p]
}

// MarkUnsaved tells the engine that writing cps to the ledger has failed. Checkpoints then returns the checkpoints of these partitions
// again, even if they have not changed.
func (e *Engine) MarkUnsaved(cps []ledger.Checkpoint) {
	for i := range cps {
		if p := e.Partition(cps[i].Topic, cps[i].Partition); p != nil {
			p.mu.Lock()
			p.saved = ledger.Checkpoint{Position: -1}
			p.activity.Touch()
			p.mu.Unlock()
		}
	}
}
