package problem

import (
	"regexp"
	"strings"
)

// Wording is a pair of functions that adapt a message to its reader. One function rewrites the suggested commands, for example to add flags
// that the reader needs. The other rewrites the prose, for example to call the clusters by their configured names.
type Wording struct {
	Command func(Command) Command
	Prose   func(string) string // Prose may be nil. Text between backticks or quotes is not passed to Prose.
}

// Text applies w to a sentence, and to the given commands where they appear in the sentence. No other part of the sentence is treated as a
// command.
func (w Wording) Text(words string, commands ...Command) string {
	for i, c := range commands {
		around := strings.Split(words, c.backticked())
		if len(around) == 1 {
			continue
		}
		for j := range around {
			around[j] = w.Text(around[j], commands[i+1:]...)
		}
		return strings.Join(around, w.Command(c).backticked())
	}
	return sentenceParts.ReplaceAllStringFunc(words, w.rewordPart)
}

// sentenceParts splits a sentence into text between backticks, quoted names, and prose. A quoted name may lack its closing quote if the
// message was shortened.
var sentenceParts = regexp.MustCompile("`[^`\n]*`|" + `"(?:[^"\\\n]|\\.)*"?|` + "[^`\"]+")

func (w Wording) rewordPart(part string) string {
	switch {
	case part[0] == '"': // brokers and older releases don't escape backticks in quoted names
		return escapeBackticks(part)
	case part[0] == '`', w.Prose == nil:
		return part
	}
	return w.Prose(part)
}

// Commands rewrites each command line with the function w.Command, for example to add flags. Use it for the list of command lines that a
// message suggests, whenever the message's text is rewritten. Otherwise the list would no longer match the text.
func (w Wording) Commands(commands Commands) (worded Commands) {
	for _, c := range commands {
		worded.Add(w.Command(c))
	}
	return worded
}

// Apply rewrites a message: both its text and the list of command lines that the text suggests. The list then still matches the text, so a
// second rewrite can find the command lines again.
func (w Wording) Apply(t Text) Text {
	return Text{w.Text(t.Words, t.Commands...), w.Commands(t.Commands)}
}

// Problem applies w to all sentences and commands of a problem.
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
