package problem

import (
	"regexp"
	"strings"
)

// Wording says how a text is put to its reader, who may need other flags or know the clusters by other names.
type Wording struct {
	Command func(Command) Command
	Prose   func(string) string // may be nil; it sees nothing that stands between backticks or quotes
}

// Text applies w to a sentence, and to the commands that have come with it. Nothing else in the sentence is treated as a command.
func (w Wording) Text(words string, commands ...Command) string {
	for i, c := range commands {
		around := strings.Split(words, c.hint())
		if len(around) == 1 {
			continue
		}
		for j := range around {
			around[j] = w.Text(around[j], commands[i+1:]...)
		}
		return strings.Join(around, w.Command(c).hint())
	}
	return parts.ReplaceAllStringFunc(words, w.part)
}

// parts splits a sentence into what stands between backticks, quoted names, and prose. A name may have lost its end when a message was cut.
var parts = regexp.MustCompile("`[^`\n]*`|" + `"(?:[^"\\\n]|\\.)*"?|` + "[^`\"]+")

func (w Wording) part(part string) string {
	switch {
	case part[0] == '"': // brokers and older releases leave backticks in the names that they quote
		return inert(part)
	case part[0] == '`', w.Prose == nil:
		return part
	}
	return w.Prose(part)
}

// Commands applies w to the commands that go with sentences to which it is applied.
func (w Wording) Commands(commands Commands) (worded Commands) {
	for _, c := range commands {
		worded.Add(w.Command(c))
	}
	return worded
}

// Apply applies w to a sentence that another wording may follow.
func (w Wording) Apply(t Text) Text {
	return Text{w.Text(t.Words, t.Commands...), w.Commands(t.Commands)}
}

// Problem applies w to all that a problem says.
func (w Wording) Problem(p Problem) Problem {
	p.Title = w.Text(p.Title, p.Named...)
	p.Cause = w.Text(p.Cause, p.Named...)
	p.Remedy = w.Text(p.Remedy, p.Named...)
	p.Named = w.Commands(p.Named)
	if p.Command != nil {
		p.Command = w.Command(p.Command)
	}
	return p
}
