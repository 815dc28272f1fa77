// Package problem is the one form of what is wrong and what to do about it. It imports nothing of ours.
//
// A [Problem] is made where the cause is known. Decisions read its Kind and Blocks, never its sentences. What programs
// get, such as a switch's gates or the admin API's errors, is rendered from it.
//
// A [Command] is a list of words, which only this package quotes for a shell (command.go). The ledger, errors and earlier
// releases carry commands inside text, so a [Wording] gets them back as data for whoever shows that text (text.go).
package problem

import "strings"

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
}

// ToDo returns the remedy and its command as the end of a sentence.
func (p *Problem) ToDo() string {
	s := strings.TrimRight(p.Remedy, ".:")
	if s != "" && s != p.Remedy {
		s = strings.ToLower(s[:1]) + s[1:]
	}
	switch {
	case p.Command == nil:
		return s
	case s == "":
		return "run " + p.Command.Hint()
	}
	return s + " (" + p.Command.Hint() + ")"
}
