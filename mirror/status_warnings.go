package mirror

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Warning is a message for the operator about a problem of a mirror or of one of its topics. Mirroring goes on, but the problem would cost
// data at a failover.
//
// Warning is only the public form of such a message. The mirror keeps each warning as a problem, which warningOf converts.
type Warning struct {
	Mirror string
	Topic  string // empty when it concerns the whole mirror
	Kind   string // one word, for programs
	Text   string // what is wrong and what to do about it
}

func warningOf(p problem.Problem) Warning {
	return Warning{Mirror: p.Mirror, Topic: strings.Join(p.Where, ""), Kind: p.Kind, Text: p.Cause}
}

// warningStore holds an instance's current warnings for operators, by mirror and kind. No other lock is taken while its lock is held.
type warningStore struct {
	mu  sync.Mutex
	all map[[2]string][]problem.Problem

	// idleIncludes maps each mirror to the expressions of topics.include that match no topic, as a []topicrules.UnmatchedInclude.
	idleIncludes sync.Map
}

// warn replaces the mirror's warnings of one kind, and an empty list clears them. The caller sets only each warning's Cause, and Where if
// the warning is about a topic. Any advice must be in Cause, because a [Warning] has only that text.
func (s *runningMirror) warn(kind string, found ...problem.Problem) {
	for i := range found {
		p := &found[i]
		p.Mirror = s.o.Name
		p.Kind = kind
		p.Title = "warning about " + kind
		p.Command = problem.Run("describe --mirror", s.o.Name)
		if len(p.Where) > 0 {
			p.Title = "with a " + p.Title
			p.Command = problem.Run("describe --topic", p.Where[0])
		}
	}
	s.setWarnings(kind, found)
}

func (s *runningMirror) setWarnings(kind string, found []problem.Problem) {
	w := &s.m.warnings
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.all == nil {
		w.all = map[[2]string][]problem.Problem{}
	}
	w.all[[2]string{s.o.Name, kind}] = found
}

// Warnings returns this instance's current warnings, sorted by mirror and topic.
func (m *Manager) Warnings() (out []Warning) {
	for _, p := range m.warnings.sorted() {
		out = append(out, warningOf(p))
	}
	return out
}

func (w *warningStore) sorted() []problem.Problem {
	w.mu.Lock()
	defer w.mu.Unlock()
	out := slices.Concat(slices.Collect(maps.Values(w.all))...)
	slices.SortFunc(out, func(a, b problem.Problem) int {
		return cmp.Or(cmp.Compare(a.Mirror, b.Mirror), slices.Compare(a.Where, b.Where),
			cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Cause, b.Cause))
	})
	return out
}

// warnOfTopics replaces the mirror's warnings of one kind with the given texts, which are listed by topic.
func (s *runningMirror) warnOfTopics(kind string, byTopic map[string][]string) {
	var list []problem.Problem
	for topic, texts := range byTopic {
		for _, text := range texts {
			list = append(list, problem.Problem{Where: []string{topic}, Cause: text})
		}
	}
	s.warn(kind, list...)
}
