// Package problem is the one form of what is wrong and what to do about it. It imports nothing of ours but plurals.
//
// A [Problem] is made where the cause is known. Decisions read its Kind and Blocks, never its sentences. What programs
// get, such as a switch's gates or the admin API's errors, is rendered from it.
//
// A [Command] is a list of words that Lockstep's code has put together, and only this package quotes it for a shell (command.go).
// No function reads a command out of a sentence, because sentences hold names that clients have chosen. A command that a sentence
// names therefore travels beside it: in a [Text], in an error of [Errorf], or in the [Commands] of a problem or an answer (text.go).
// A [Wording] fits just those commands to their reader (wording.go). If code forgets to pass a command on, the reader gets it
// without flags. If code forgets to quote a name with [Name], the name looks odd, but stays text.
//
// The ledger keeps sentences without their commands. The package stored derives those from the state that a sentence is about.
package problem

import (
	"slices"
	"strings"
)

// Problem is something that needs attention. Instances store it for each other, and earlier releases refuse a stored
// field that they don't know.
type Problem struct {
	Mirror  string   `json:"mirror,omitempty"`
	Kind    string   `json:"kind"`   // the code for programs
	Blocks  bool     `json:"blocks"` // it stands in the way; otherwise it is a warning
	Title   string   `json:"title"`
	Cause   string   `json:"cause"` // of the first one in Where
	Remedy  string   `json:"remedy,omitempty"`
	Command Command  `json:"command,omitempty"` // carries out the remedy, or tells more
	Count   int      `json:"count,omitempty"`
	Where   []string `json:"where,omitempty"` // the first few of Count partitions or topics
	// Unknown is set for a warning about something that could not be found out, and that could stop clients. It ends the sentence
	// "it is not known" in a few words. The first line of a yes names it.
	Unknown string `json:"-"`
	// Named are the commands inside its sentences. They are not stored, and an answer of the admin API lists them under "commands".
	Named Commands `json:"-"`
}

// Advise sets a remedy that names commands. It formats as [Say] does.
func (p *Problem) Advise(format string, args ...any) { p.Remedy = p.Named.Sprintf(format, args...) }

// Suggested returns all commands of the problem.
func (p *Problem) Suggested() Commands {
	all := slices.Clone(p.Named)
	all.Add(p.Command)
	return all
}

// ToDo returns the remedy and its command as the end of a sentence. It has the commands of the cause too, which always goes before it.
func (p *Problem) ToDo() Text {
	s := strings.TrimRight(p.Remedy, ".:")
	if s != "" && s != p.Remedy {
		s = strings.ToLower(s[:1]) + s[1:]
	}
	switch {
	case p.Command == nil:
	case s == "":
		s = "run " + p.Command.hint()
	default:
		s += " (" + p.Command.hint() + ")"
	}
	return Text{s, p.Suggested()}
}
