package problem

import (
	"fmt"
	"slices"
	"strings"
)

// Text is a sentence with the commands that it names. Whatever else in its words looks like a command is none.
type Text struct {
	Words    string
	Commands Commands
}

// String returns the words. Whoever gets only those can't fit the commands to a reader.
func (t Text) String() string { return t.Words }

// Say formats a sentence. An argument that is a [Command] stands between backticks. The sentence has the commands of all
// arguments that are a Command, a [Text] or an error.
func Say(format string, args ...any) Text {
	var t Text
	t.Words = t.Commands.Sprintf(format, args...)
	return t
}

// Sentence lets a function take a sentence with commands, or one without.
type Sentence interface{ string | Text }

// Commands are the commands that some sentences name, each once.
type Commands []Command

// Add adds commands, and skips those that are nil.
func (cs *Commands) Add(more ...Command) {
	for _, c := range more {
		known := slices.ContainsFunc(*cs, func(have Command) bool { return slices.Equal(have, c) })
		if c != nil && !known {
			*cs = append(slices.Clip(*cs), c) // copies of a problem share the array
		}
	}
}

// Keep adds the commands of a text, and returns its words.
func (cs *Commands) Keep(t Text) string {
	cs.Add(t.Commands...)
	return t.Words
}

// Sprintf is [Say] for a sentence that goes into a string, beside cs.
func (cs *Commands) Sprintf(format string, args ...any) string {
	if false {
		_ = fmt.Sprintf(format, args...) // this makes go vet check the callers' formats
	}
	return fmt.Sprintf(format, cs.take(args)...)
}

// take adds the commands of some arguments, and returns the arguments for package fmt.
func (cs *Commands) take(args []any) []any {
	args = slices.Clone(args)
	for i, arg := range args {
		switch arg := arg.(type) {
		case Command:
			cs.Add(arg)
			args[i] = arg.hint()
		case Text:
			cs.Add(arg.Commands...)
		case error:
			cs.Add(CommandsOf(arg)...)
		}
	}
	return args
}

// In returns those of the commands that a sentence names.
func (cs Commands) In(words string) (named Commands) {
	if !strings.Contains(words, "`") { // most sentences name none
		return nil
	}
	for _, c := range cs {
		if strings.Contains(words, c.hint()) {
			named.Add(c)
		}
	}
	return named
}

// Errorf is [fmt.Errorf] for a message that names commands. It treats its arguments as [Say] does.
func Errorf(format string, args ...any) error {
	if false {
		_ = fmt.Errorf(format, args...) // this makes go vet check the callers' formats
	}
	e := &suggestingError{}
	e.error = fmt.Errorf(format, e.commands.take(args)...)
	return e
}

type suggestingError struct {
	error
	commands Commands
}

func (e *suggestingError) Unwrap() error       { return e.error }
func (e *suggestingError) Suggested() Commands { return e.commands }

// CommandsOf returns the commands of an error, and of all that it wraps. An error has them if it has the method Suggested.
func CommandsOf(err error) (all Commands) {
	own, suggests := err.(interface{ Suggested() Commands })
	if suggests {
		all.Add(own.Suggested()...)
	}
	switch e := err.(type) { //nolint:errorlint // this walks the whole tree, and errors.As ends at the first match
	case interface{ Unwrap() error }:
		all.Add(CommandsOf(e.Unwrap())...)
	case interface{ Unwrap() []error }:
		for _, each := range e.Unwrap() {
			all.Add(CommandsOf(each)...)
		}
	}
	return all
}
