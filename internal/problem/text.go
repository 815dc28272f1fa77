package problem

import (
	"fmt"
	"slices"
	"strings"
)

// Text is a sentence for an operator, together with the list of commands that the sentence suggests. Only the listed commands are treated
// as commands, even if other parts of the sentence look like one.
type Text struct {
	Words    string
	Commands Commands
}

// String returns the sentence without the list of commands. A caller that has only this string can't rewrite the commands, for example to
// add flags.
func (t Text) String() string { return t.Words }

// Say formats a message for an operator, as [fmt.Sprintf] does. An argument of the type [Command] is a suggested command line. Say prints
// it between backticks, and adds it to the result's Commands field. If an argument is a [Text] or an error from [Errorf], the command lines
// that it suggests are added to that field too.
func Say(format string, args ...any) Text {
	var t Text
	t.Words = t.Commands.Sprintf(format, args...)
	return t
}

// Sentence is a type constraint for a message to an operator. It lets a function accept either a plain string or a [Text], which also lists
// the commands that the message suggests.
type Sentence interface{ string | Text }

// Commands is a list, without duplicates, of the command lines that some messages suggest to an operator. The list is passed along with the
// messages. So the code that prints a message can add flags to these command lines without parsing the text.
type Commands []Command

// Add adds commands, and skips those that are nil.
func (cs *Commands) Add(more ...Command) {
	for _, c := range more {
		known := slices.ContainsFunc(*cs, func(have Command) bool { return slices.Equal(have, c) })
		if c != nil && !known {
			// Clip makes append allocate a new array, because copies of a problem share the old array.
			*cs = append(slices.Clip(*cs), c)
		}
	}
}

// Keep adds to cs the command lines that the message t suggests, and returns the message as a plain string.
func (cs *Commands) Keep(t Text) string {
	cs.Add(t.Commands...)
	return t.Words
}

// Sprintf is like [Say], but returns the sentence as a string and adds its commands to cs.
func (cs *Commands) Sprintf(format string, args ...any) string {
	if false {
		_ = fmt.Sprintf(format, args...) // this makes go vet check the callers' formats
	}
	return fmt.Sprintf(format, cs.collectArgs(args)...)
}

// collectArgs prepares the arguments of a formatted message for package fmt. An argument may be a command line to suggest to the operator,
// or a [Text] or an error that suggests command lines. collectArgs adds all these command lines to cs. It returns a copy of args in which
// each [Command] is replaced by its text between backticks.
func (cs *Commands) collectArgs(args []any) []any {
	args = slices.Clone(args)
	for i, arg := range args {
		switch arg := arg.(type) {
		case Command:
			cs.Add(arg)
			args[i] = arg.backticked()
		case Text:
			cs.Add(arg.Commands...)
		case error:
			cs.Add(CommandsOf(arg)...)
		}
	}
	return args
}

// In returns the commands of cs that appear in the given sentence.
func (cs Commands) In(words string) (named Commands) {
	if !strings.Contains(words, "`") { // most sentences contain no command
		return nil
	}
	for _, c := range cs {
		if strings.Contains(words, c.backticked()) {
			named.Add(c)
		}
	}
	return named
}

// Errorf is like [fmt.Errorf], but for a message that contains commands. It treats its arguments as [Say] does.
func Errorf(format string, args ...any) error {
	if false {
		_ = fmt.Errorf(format, args...) // this makes go vet check the callers' formats
	}
	e := &suggestingError{}
	e.error = fmt.Errorf(format, e.commands.collectArgs(args)...)
	return e
}

// suggestingError is an error that also lists the command lines that its message suggests to the operator.
type suggestingError struct {
	error
	commands Commands
}

func (e *suggestingError) Unwrap() error       { return e.error }
func (e *suggestingError) Suggested() Commands { return e.commands }

// CommandsOf returns the commands that err and all errors wrapped in it suggest. An error suggests commands by implementing the method
// Suggested.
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
