package cli

import (
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// suggested holds the commands that have come with an answer's sentences, by their lines. It is like [problem.Commands], but stays
// quick with a command for each of thousands of topics.
type suggested map[string]problem.Command

// Add adds commands, and skips those that are nil.
func (s suggested) Add(commands ...problem.Command) {
	for _, c := range commands {
		if c != nil {
			s[c.String()] = c
		}
	}
}

// Keep adds the commands of a text, and returns its words.
func (s suggested) Keep(t problem.Text) string {
	s.Add(t.Commands...)
	return t.Words
}

// Sprintf is [problem.Say] for a sentence of the answer.
func (s suggested) Sprintf(format string, args ...any) string {
	return s.Keep(problem.Say(format, args...))
}

// In returns those of the commands that a sentence names, in its order.
func (s suggested) In(words string) (named problem.Commands) {
	parts := strings.Split(words, "`")
	for i := 1; i < len(parts)-1; i++ {
		named.Add(s[parts[i]])
	}
	return named
}
