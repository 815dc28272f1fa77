package operator

import (
	"fmt"
	"time"
)

// Verdict is the result of `lockstep status`, decoded from JSON: whether a failover is possible, what it would lose, and which problems
// exist.
type Verdict struct {
	At          time.Time
	State, Text string
	Command     string
	Next        struct{ Text, Command string }
	Bounds
	Mirrors []struct {
		Name string
		Bounds
	}
	ZeroLoss VerdictZeroLoss `json:"zero_loss"`
	Troubles []Trouble
}

// Ago returns the time that lies the given number of seconds before the verdict.
func (v Verdict) Ago(seconds float64) time.Time {
	return v.At.Add(-time.Duration(seconds * float64(time.Second)))
}

// Bounds holds the two upper bounds that a verdict gives, in seconds: how much data a failover would lose, and how far consumer groups
// would go back. A verdict has them overall, and for each mirror and wave.
type Bounds struct {
	LossSeconds       float64 `json:"loss_seconds"`
	GroupsBackSeconds float64 `json:"groups_back_seconds"`
}

// VerdictZeroLoss is the zero_loss section of a verdict. It says which topics are protected, and whether transactions are.
type VerdictZeroLoss struct {
	Topics []struct {
		Topic     string
		Protected bool
	}
	Transactions TxnGuarantee
}

// ProtectedTopics returns the names of the topics that the verdict calls protected.
func (z VerdictZeroLoss) ProtectedTopics() (topics []string) {
	for _, t := range z.Topics {
		if t.Protected {
			topics = append(topics, t.Topic)
		}
	}
	return topics
}

// TxnGuarantee is the part of a verdict or of a switch's report that says whether zero_loss keeps transactions whole through a failover.
type TxnGuarantee struct {
	Protected, Whole, Conditional bool
	Cause                         string
}

// Trouble is one problem that a verdict lists, with its cause and the suggested remedy.
type Trouble struct {
	Kind, Title, Cause, Remedy, Command string
	Blocks                              bool
	Where                               []string
}

// Message returns the problem and its remedy as one text, in which [SuggestedCommands] finds the problem's commands.
func (t Trouble) Message() string {
	return fmt.Sprintf("%s: %s. `%s` %s", t.Title, t.Cause, t.Command, t.Remedy)
}
