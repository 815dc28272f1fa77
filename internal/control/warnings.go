package control

import (
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Warning is the JSON form of a problem that doesn't interrupt mirroring, but that would cost data at a failover. [WarningsOf] builds it.
type Warning struct {
	Mirror string `json:"mirror,omitempty"` // empty if the warning is about the whole instance
	Topic  string `json:"topic,omitempty"`  // empty if the warning is about the whole mirror
	Kind   string `json:"kind"`
	Text   string `json:"text"`
}

// WarningsOf converts problems into their JSON form. The result is never nil, so that JSON always has an array.
func WarningsOf(found []problem.Problem) []Warning {
	out := []Warning{}
	for _, p := range found {
		out = append(out, Warning{Mirror: p.Mirror, Topic: strings.Join(p.Where, ""), Kind: p.Kind, Text: p.Cause})
	}
	return out
}

// InstanceProblems returns the warnings that are about this instance as a whole, and not about one of its mirrors.
func (s *Service) InstanceProblems() (found []problem.Problem) {
	if s.o.Warnings == nil {
		return nil
	}
	for _, p := range s.o.Warnings() {
		if p.Mirror == "" {
			found = append(found, p)
		}
	}
	return found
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
	for _, w := range WarningsOf(s.o.Warnings()) {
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
