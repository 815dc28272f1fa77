package engine

import "github.com/lockstep-kafka/lockstep/internal/ledger"

// Outrank keeps the epochs shown above the source's plus raise. A front shows them raised by that much, and
// its clients may come here before these partitions are stopped (W11).
func (e *Engine) Outrank(raise int32) {
	if e.raise.Swap(raise) >= raise {
		return
	}
	for _, p := range e.All() {
		p.mu.Lock()
		if s, ok := p.state.(*running); ok {
			s.bump = true
			p.wake.Wake()
		}
		p.mu.Unlock()
	}
}

// CheckpointsOf is [Engine.Checkpoints] for some topics.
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
