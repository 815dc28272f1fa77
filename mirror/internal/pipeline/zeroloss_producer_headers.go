package pipeline

// ResumeWriting wakes the pipeline's writer after producers' sequence numbers have been stored. With zero_loss, a batch is not written
// until its producer id and sequence are in a separate topic, the journal. Lockstep needs them to recognise the producer's retry after a
// failover.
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
