package needs

import "github.com/lockstep-kafka/lockstep/internal/problem"

// Comparison says how both clusters differ in one kind of things, such as users or quotas. An error beside it is one that may pass.
type Comparison struct {
	Well  string // what holds if nothing is found
	Found []problem.Problem
}

// NotKnown adds a question that could not be answered. what ends the sentence "it is not known".
func (c *Comparison) NotKnown(what, why, remedy string) {
	c.Found = append(c.Found, problem.Problem{Unknown: what, Cause: "it is not known " + what + ", because " + why, Remedy: remedy})
}

// Warn adds a difference that blocks nothing.
func (c *Comparison) Warn(cause, remedy string) {
	c.Found = append(c.Found, problem.Problem{Cause: cause, Remedy: remedy})
}
