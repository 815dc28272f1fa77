// Package operator holds what the simulated operators of the packages sim and twin read: a command's output, the JSON of a verdict and of a
// switch, and the commands that a message suggests. It judges nothing. Each of the two packages decides for itself which advice to follow
// and what is a fault, so that one can find what the other overlooks.
//
// The types for JSON are separate from Lockstep's own types, so that a change to those types can't change what is checked. The twin also
// reads old releases with them. A field that a release doesn't print stays empty.
package operator

import (
	"regexp"
	"strings"
)

// WrongUsage is the exit code of a command line that Lockstep doesn't understand.
const WrongUsage = 2

// Output holds what a Lockstep command has printed, and its exit code.
type Output struct {
	Stdout, Stderr string
	Code           int // -1 if the command was killed or could not be started
}

func (o Output) String() string { return strings.TrimSpace(o.Stdout + "\n" + o.Stderr) }

// OneLine returns what the command has printed, with one space between the words.
func (o Output) OneLine() string { return strings.Join(strings.Fields(o.String()), " ") }

// SuggestedCommands returns the Lockstep command lines that stand between backticks in text.
func SuggestedCommands(text string) (lines []string) {
	for _, m := range regexp.MustCompile("`(lockstep [^`]+)`").FindAllStringSubmatch(text, -1) {
		lines = append(lines, m[1])
	}
	return lines
}
