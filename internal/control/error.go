package control

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/lockstep-kafka/lockstep/internal/problem"
)

// Error is the error with which an operator's request fails. It has a kind, a cause and a remedy. If partitions have caused the failure,
// its field Where lists all of them with their states.
type Error problem.Problem

// These are the kinds of [Error]. The kind determines the HTTP status and the exit code.
const (
	BadRequest  = "bad_request" // the request itself is wrong
	NotFound    = "not_found"
	Refused     = "refused"     // the partitions' states don't allow the requested action
	Unavailable = "unavailable" // the failure is temporary
	Failed      = "failed"
)

func (e *Error) Error() string {
	s := e.Cause
	const most = 5
	if len(e.Where) > 0 {
		s += ":\n  " + strings.Join(e.Where[:min(len(e.Where), most)], "\n  ")
	}
	if more := len(e.Where) - most; more > 0 {
		s += fmt.Sprintf("\n  … and %d more", more)
	}
	return strings.TrimSuffix(s+"\n"+(*problem.Problem)(e).ToDo().Words, "\n")
}

// Advise returns a copy of e with a remedy that suggests commands. The arguments are formatted as in [problem.Say].
func (e Error) Advise(format string, args ...any) *Error {
	e.Remedy = e.Named.Sprintf(format, args...)
	return &e
}

// Suggested returns the commands that the error suggests to the operator. [problem.CommandsOf] calls it.
func (e *Error) Suggested() problem.Commands { return (*problem.Problem)(e).Suggested() }

// ErrorOf returns an Error of the given kind, with err's message as its cause.
func ErrorOf(kind string, err error) *Error {
	return &Error{Kind: kind, Cause: err.Error(), Named: problem.CommandsOf(err)}
}

func ledgerNotWritten(cause error) *Error {
	return &Error{Kind: Unavailable, Cause: "the ledger could not be written: " + cause.Error(), Remedy: "run it again"}
}

// errorJSON is the JSON form of an [Error], in which the admin API sends the error to its clients.
type errorJSON struct {
	Kind   string   `json:"kind"`
	Cause  string   `json:"error"`
	Remedy string   `json:"remedy"`
	Where  []string `json:"partitions,omitempty"`
	// Commands lists the commands that are mentioned in Cause and Remedy.
	Commands problem.Commands `json:"commands,omitempty"`
}

// MarshalJSON implements [json.Marshaler].
func (e *Error) MarshalJSON() ([]byte, error) {
	return json.Marshal(errorJSON{e.Kind, e.Cause, (*problem.Problem)(e).ToDo().Words, e.Where, e.Suggested()})
}

// UnmarshalJSON implements [json.Unmarshaler].
func (e *Error) UnmarshalJSON(b []byte) error {
	var j errorJSON
	err := json.Unmarshal(b, &j)
	*e = Error{Kind: j.Kind, Cause: j.Cause, Remedy: j.Remedy, Where: j.Where, Named: j.Commands}
	return err
}
