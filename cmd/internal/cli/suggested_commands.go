package cli

import (
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// commandSet is the set of command lines that a command's output suggests to the operator, keyed by their text. Unlike the list
// [problem.Commands], it stays fast if each of thousands of topics has its own command line.
type commandSet map[string]problem.Command

// Add adds command lines to the set. It skips nil commands.
func (s commandSet) Add(commands ...problem.Command) {
	for _, c := range commands {
		if c != nil {
			s[c.String()] = c
		}
	}
}

// AddFrom adds the command lines that t suggests to the set, and returns t as a plain string.
func (s commandSet) AddFrom(t problem.Text) string {
	s.Add(t.Commands...)
	return t.Words
}

// Sprintf formats a sentence as [problem.Say] does, and adds the command lines that the sentence suggests to the set.
func (s commandSet) Sprintf(format string, args ...any) string {
	return s.AddFrom(problem.Say(format, args...))
}

// MentionedIn returns the set's command lines that appear between backticks in a sentence, in the order in which they appear.
func (s commandSet) MentionedIn(words string) (named problem.Commands) {
	parts := strings.Split(words, "`")
	for i := 1; i < len(parts)-1; i++ {
		named.Add(s[parts[i]])
	}
	return named
}
