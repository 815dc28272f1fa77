package problem

import (
	"fmt"
	"slices"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/plural"
)

// Name quotes at most so many characters of a name that somebody else has chosen. No part of it can pass for a command.
func Name(name string, most int) string { return inert(fmt.Sprintf("%.*q", most, name)) }

// Quoted is [Name] for all of a text, such as a broker's message, which may repeat such names.
func Quoted(text string) string { return Name(text, len(text)) }

// Some lists the first few names, and counts the rest.
func Some(names []string, most int) string {
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}

// Counted sorts the names and puts their noun before [Some], as in "topic a" or "5 topics (a, b and 3 more)".
func Counted(noun string, names []string, most int) string {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	if len(names) == 1 {
		return noun + " " + names[0]
	}
	return fmt.Sprintf("%s (%s)", plural.Of(len(names), noun), Some(names, most))
}

func inert(s string) string { return strings.ReplaceAll(s, "`", `\x60`) }
