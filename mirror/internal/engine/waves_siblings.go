package engine

import "github.com/lockstep-kafka/lockstep/internal/ledger"

// SetFrontEpochRaise sets the amount that a front adds to the source's leader epochs in its responses. The front's clients may move to the
// destination before the engine's partitions fail over, and must not see a lower epoch there (W11). So the engine raises the epochs that
// clients see on the destination by that amount too.
func (e *Engine) SetFrontEpochRaise(raise int32) {
	if e.frontEpochRaise.Swap(raise) >= raise {
		return
	}
	for _, p := range e.All() {
		p.mu.Lock()
		if s, ok := p.state.(*running); ok {
			s.needsRaise = true
			p.task.Wake()
		}
		p.mu.Unlock()
	}
}

// CheckpointsOf is like [Engine.Checkpoints], but returns only the checkpoints of the given topics.
func (e *Engine) CheckpointsOf(topics []string) (out []ledger.Checkpoint) {
	if len(topics) == 0 {
		return nil
	}
	wanted := make(map[string]bool, len(topics))
	for _, topic := range topics {
		wanted[topic] = true
	}
	for _, p := range e.All() {
		if !wanted[p.topic] {
			continue
		}
		if cp, ok := p.checkpoint(false, false); ok {
			out = append(out, cp)
		}
	}
	return out
}
