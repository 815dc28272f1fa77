package needs

import "github.com/lockstep-kafka/lockstep/internal/problem"

// Comparison is the result of comparing the source and the destination in one respect, such as users or quotas. It has the problems that
// were found, or a message for the case that there are none. An error that is returned together with a Comparison may be temporary.
type Comparison struct {
	OKText string // the message to show if Found is empty
	Found  []problem.Problem
}

// AddUnknown adds a problem which says that something could not be determined. The problem's message is "it is not known WHAT, because
// WHY".
func (c *Comparison) AddUnknown(what, why, remedy string) {
	c.Found = append(c.Found, problem.Problem{Unknown: what, Cause: "it is not known " + what + ", because " + why, Remedy: remedy})
}

// Warn adds a difference that doesn't block a switch.
func (c *Comparison) Warn(cause, remedy string) {
	c.Found = append(c.Found, problem.Problem{Cause: cause, Remedy: remedy})
}
