package control

// Warning is a message to operators about a condition that doesn't interrupt mirroring, but that would cost data at a failover.
type Warning struct {
	Mirror string `json:"mirror,omitempty"` // empty if the warning is about the whole instance
	Topic  string `json:"topic,omitempty"`  // empty if the warning is about the whole mirror
	Kind   string `json:"kind"`
	Text   string `json:"text"`
}

// Warnings returns this instance's warnings about the selected topics, their
// mirrors and the instance itself.
func (s *Service) Warnings(sel Selection) ([]Warning, error) {
	match, err := sel.matcher(false)
	if err != nil {
		return nil, err
	}
	out := []Warning{}
	if s.o.Warnings == nil {
		return out, nil
	}
	for _, w := range s.o.Warnings() {
		if w.Topic != "" && !match(w.Topic) {
			// The warning is about a topic that is not selected.
			continue
		}
		if sel.Mirror != "" && w.Mirror != "" && sel.Mirror != w.Mirror {
			// The warning is about another mirror than the selected one.
			continue
		}
		out = append(out, w)
	}
	return out, nil
}
