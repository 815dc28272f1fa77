package pipeline

// ResumeWriting wakes the pipeline's writer. With zero_loss, a batch waits until its producer id and sequence are stored on the
// destination. ResumeWriting is called when that wait may be over.
func (p *Pipeline) ResumeWriting() {
	p.mu.Lock()
	running, dst := p.running, p.dst.Broker
	if running {
		p.activate()
	}
	p.mu.Unlock()
	if running {
		p.ws.wakeWriter(p, dst)
	}
}
