package pipeline

// Proceed wakes the pipeline's writer. It is called when the next batch may no longer have to wait for its producer id and sequence to be
// stored.
func (p *Pipeline) Proceed() {
	p.mu.Lock()
	flowing, dst := p.running, p.dst.Broker
	if flowing {
		p.activate()
	}
	p.mu.Unlock()
	if flowing {
		p.ws.wakeWriter(p, dst)
	}
}
