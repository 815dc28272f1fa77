package pipeline

// Proceed says that the table of producers may no longer hold the next batch back.
func (p *Pipeline) Proceed() {
	p.mu.Lock()
	flowing, dst := p.flowing, p.dst.Broker
	if flowing {
		p.rouse()
	}
	p.mu.Unlock()
	if flowing {
		p.ws.kickWriter(p, dst)
	}
}
