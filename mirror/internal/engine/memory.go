package engine

import "github.com/lockstep-kafka/lockstep/mirror/internal/pipeline"

// Memory is the budget for the source data that a process keeps in memory while mirroring (limits.mirror_memory). A Fetch response counts
// against the budget until all its batches are written. Re-encoded batches count too. All engines share one Memory.
type Memory struct{ pools pipeline.Memories }

// NewMemory returns a budget of limit bytes for each of the three priorities of mirroring. Without zero_loss, only one of these budgets is
// used. A Fetch response that is larger than the limit is admitted only while nothing else uses its budget.
func NewMemory(limit int64) *Memory {
	m := &Memory{}
	m.pools.SetLimit(limit)
	return m
}

// Used returns the number of bytes that are in use now.
func (m *Memory) Used() (n int64) {
	for i := range m.pools {
		n += m.pools[i].Used()
	}
	return n
}
