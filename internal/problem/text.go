package problem

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// Name quotes at most so many characters of a name that somebody else has chosen. No part of it can pass for a command.
func Name(name string, most int) string { return inert(fmt.Sprintf("%.*q", most, name)) }

// Some lists the first few names, and counts the rest.
func Some(names []string, most int) string {
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}

// Counted sorts the names and puts their noun before [Some], as in "topic a" or "5 topics (a, b and 3 more)".
func Counted(noun string, names []string, most int) string {
	if names = slices.Compact(slices.Sorted(slices.Values(names))); len(names) == 1 {
		return noun + " " + names[0]
	}
	return fmt.Sprintf("%s (%s)", plural.Of(len(names), noun), Some(names, most))
}

func inert(s string) string { return strings.ReplaceAll(s, "`", `\x60`) }

// parts splits a text into hints, names and the prose between them. A name may have lost its end when a message was cut.
var parts = regexp.MustCompile("`lockstep [a-z][^`\n]*`|" + `"(?:[^"\\\n]|\\.)*"?|` + "[^`\"]+")

// Wording says how a text is put to its reader, who may need other flags or know the clusters by other names.
type Wording struct {
	Command func(Command) Command
	Prose   func(string) string // may be nil; it sees neither commands nor quoted names
}

// Text applies w to a text, and disarms whatever only looks like a command.
func (w Wording) Text(text string) string {
	return parts.ReplaceAllStringFunc(text, func(part string) string {
		if c := hinted(part); c != nil {
			return w.Command(c).Hint()
		}
		if w.Prose == nil || strings.ContainsAny(part[:1], "`\"") {
			return inert(part)
		}
		return w.Prose(part)
	})
}

// Problem applies w to all that a problem says.
func (w Wording) Problem(p Problem) Problem {
	if p.Title, p.Cause, p.Remedy = w.Text(p.Title), w.Text(p.Cause), w.Text(p.Remedy); p.Command != nil {
		p.Command = w.Command(p.Command)
	}
	return p
}

// Commands returns the commands that a text suggests.
func Commands(text string) (all []Command) {
	Wording{Command: func(c Command) Command { all = append(all, c); return c }}.Text(text)
	return all
}

func hinted(part string) Command {
	if part[0] != '`' {
		return nil
	}
	return Parse(strings.Trim(part, "`"))
}
