package needs

import "github.com/lockstep-kafka/lockstep/internal/problem"

// Comparison says how both clusters differ in one kind of things, such as users or quotas. An error beside it is one that may pass.
type Comparison struct {
	Well  string // what holds if nothing is found
	Found []problem.Problem
}

// Warn adds a difference that blocks nothing.
func (c *Comparison) Warn(cause, remedy string) {
	c.Found = append(c.Found, problem.Problem{Cause: cause, Remedy: remedy})
}
