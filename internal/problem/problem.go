// Package problem defines the single form in which Lockstep describes what is wrong and what to do about it. The only package of Lockstep
// that it imports is plural.
//
// A [Problem] is created by the code that knows the cause. Code that makes a decision reads the problem's Kind and Blocks, never its
// sentences. Output for programs, such as a switch's gates, the lines of `lockstep check` or the admin API's errors, is rendered from
// problems. Code that must say more about where a problem applies embeds a Problem in a type of its own.
//
// A [Command] is a list of words that Lockstep's code has put together. Only this package quotes a command for a shell (command.go). No
// function parses a command out of a sentence, because sentences contain names that clients have chosen. Instead, the commands in a
// sentence are passed along beside the sentence: in a [Text], in an error from [Errorf], or in the [Commands] of a problem or a response
// (text.go). A [Wording] adapts only those commands to the reader, for example by adding flags (wording.go).
//
// If code forgets to pass a command along, the reader gets the command without the added flags. If code forgets to quote a name with
// [Name], the name looks odd, but is still treated as text.
//
// The ledger stores sentences without their commands. Package stored derives the commands again from the state that a sentence describes.
package problem

import (
	"slices"
	"strings"
)

// Problem describes something that needs an operator's attention: what is wrong, the cause, and the remedy. Instances exchange problems
// through the ledger. Take care when adding a stored field, because earlier releases reject fields that they don't know.
type Problem struct {
	Mirror  string   `json:"mirror,omitempty"`
	Kind    string   `json:"kind"`   // a machine-readable code
	Blocks  bool     `json:"blocks"` // true for an obstacle, false for a warning
	Title   string   `json:"title"`
	Cause   string   `json:"cause"` // the cause for the first entry of Where
	Remedy  string   `json:"remedy,omitempty"`
	Command Command  `json:"command,omitempty"` // carries out the remedy, or shows details
	Count   int      `json:"count,omitempty"`
	Where   []string `json:"where,omitempty"` // the first few of the affected partitions or topics
	// Unknown says in a few words what Lockstep could not check, if the unchecked condition could keep clients from working. Only warnings
	// have this field. The words are printed after "it is not known". They appear in the first line of the output, even if that line says
	// "ready".
	Unknown string `json:"-"`
	// Named lists the commands that appear in the problem's sentences. The list is not stored in the ledger. Responses of the admin API
	// have it under "commands".
	Named Commands `json:"-"`
}

// Advise sets a remedy that contains commands. It formats its arguments as [Say] does.
func (p *Problem) Advise(format string, args ...any) { p.Remedy = p.Named.Sprintf(format, args...) }

// Suggested returns all commands of the problem.
func (p *Problem) Suggested() Commands {
	all := slices.Clone(p.Named)
	all.Add(p.Command)
	return all
}

// ToDo returns p.Remedy and p.Command as a phrase that can end a sentence. Callers print p.Cause before the phrase, and p.Cause may suggest
// command lines too. So the Commands field of the returned Text lists every command line of the problem, and not only those in the phrase.
func (p *Problem) ToDo() Text {
	s := strings.TrimRight(p.Remedy, ".:")
	if s != "" && s != p.Remedy {
		s = strings.ToLower(s[:1]) + s[1:]
	}
	switch {
	case p.Command == nil:
	case s == "":
		s = "run " + p.Command.backticked()
	default:
		s += " (" + p.Command.backticked() + ")"
	}
	return Text{s, p.Suggested()}
}
