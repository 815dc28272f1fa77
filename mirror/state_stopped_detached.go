package mirror

// unstartable returns why a detach forbids the start, or "".
func (p *stopped) unstartable(discard bool) string {
	s, ok := p.eng.Store.(interface {
		Unstartable(topic string, partition int32, discard bool) string
	})
	if !ok {
		return ""
	}
	return s.Unstartable(p.topic, p.partition, discard)
}

// detached reports whether a STOPPED partition's groups must be left alone. After a detach they have the brokers'
// offsets, and after a rewrite the log no longer shows where the source's records end.
func (m *Manager) detached(topic string, partition int32) bool {
	return m.opts.View.Detachment(topic).Step != "" || m.opts.View.Rewritten(topic, partition)
}
