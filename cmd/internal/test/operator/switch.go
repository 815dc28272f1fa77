package operator

import (
	"fmt"
	"strings"
)

// CheckResult is the output of `lockstep switch --check`, decoded from JSON: whether the switch is ready, and the result of each gate.
type CheckResult struct {
	Ready bool
	Gates []Gate
}

// Gate is the result of one check that Lockstep makes before a switch, with the suggested remedy.
type Gate struct{ Name, Level, Text, Remedy string }

// Message returns the gate's finding and its remedy as one text.
func (g Gate) Message() string { return g.Text + ". " + g.Remedy }

// SwitchReport is the output of `lockstep switch`, decoded from JSON: the switch's outcome, the reason for it, what data may be missing,
// and any warnings.
type SwitchReport struct {
	State, Outcome, Why, Data string
	Warnings                  []string
	Check                     CheckResult
	ZeroLoss                  ReportZeroLoss `json:"zero_loss"`
}

// Summary returns the report as a line for a history's log.
func (r SwitchReport) Summary() string {
	return fmt.Sprintf("%s: %s%s %s", r.Outcome, r.Why, r.Data, strings.Join(r.Warnings, "; "))
}

// ReportZeroLoss is the zero_loss section of a switch's report. It says which protected topics are complete after a failover, which offsets
// were lost, and what is unknown.
type ReportZeroLoss struct {
	Whole, Undecided []string
	Conditional      bool
	Lost             []struct {
		Topic     string
		Partition int32
		From      int64
	}
	Unknown      []struct{ Topic, Cause string }
	Transactions TxnGuarantee
}
